//! A custom transport over Unix domain sockets in one directory.
//!
//! Members have an IP address and a port, so a transport over anything else must map these to its
//! own addresses. Here the node `127.0.0.1:7946` has two sockets in the directory, whose names
//! contain this address: a datagram socket for packets, and a listening socket for streams.
//!
//! Comments explain the less obvious requirements of `Transport`. The program checks the transport
//! with the library's conformance suite, then runs two nodes on it.
//!
//! ```text
//! cargo run --release --example custom_transport
//! ```

#[cfg(unix)]
mod unix {
    use std::io::{self, ErrorKind, Write};
    use std::net::SocketAddr;
    use std::os::unix::net::UnixDatagram as StdDatagram;
    use std::path::{Path, PathBuf};
    use std::task::{Context, Poll, ready};
    use std::{cell::Cell, error::Error, time::Duration};

    use futures::{FutureExt, task::AtomicWaker};
    use memberlist::transport::{Destination, OpenError, RecvError, SendError, Source};
    use memberlist::transport::{canonical_addr, conformance};
    use memberlist::{Builder, Config, Memberlist, Transport};
    use tokio::net::{UnixDatagram, UnixListener, UnixStream};
    use tokio::{io::ReadBuf, sync::watch, time::sleep};

    /// The largest packet. Datagrams between processes of one machine could be larger.
    const MAX_PACKET_BYTES: usize = 8192;

    /// The errors for a full queue, a closed socket and a missing one. In these cases, other
    /// networks lose the packet.
    const LOST: [ErrorKind; 3] =
        [ErrorKind::WouldBlock, ErrorKind::ConnectionRefused, ErrorKind::NotFound];

    /// The transport of a node. All nodes of a cluster use the same directory.
    struct UnixTransport {
        dir: PathBuf,
        addr: SocketAddr,
        packets: UnixDatagram,
        /// The same socket, for sending without the runtime. See `send_packet`.
        sender: StdDatagram,
        streams: UnixListener,
        closed: watch::Sender<bool>,
        receiver: AtomicWaker,
    }

    impl UnixTransport {
        fn bind(dir: &Path, addr: SocketAddr) -> io::Result<Self> {
            let addr = canonical_addr(addr);
            let packets = StdDatagram::bind(socket(dir, addr, "packets"))?;
            packets.set_nonblocking(true)?;
            let streams = UnixListener::bind(socket(dir, addr, "streams"))?;
            Ok(Self {
                dir: dir.to_owned(),
                addr,
                sender: packets.try_clone()?,
                packets: UnixDatagram::from_std(packets)?,
                streams,
                closed: watch::Sender::new(false),
                receiver: AtomicWaker::new(),
            })
        }

        async fn closed(&self) {
            // The sender lives as long as `self`, so this cannot fail.
            let _ = self.closed.subscribe().wait_for(|closed| *closed).await;
        }

        fn unlink(&self) {
            // This must happen only once. After that, another transport may use the same names.
            if !self.closed.send_replace(true) {
                for of in ["packets", "streams"] {
                    // An error means that the directory was removed.
                    let _ = std::fs::remove_file(socket(&self.dir, self.addr, of));
                }
            }
        }
    }

    impl Transport for UnixTransport {
        type Stream = UnixStream;

        fn advertise_addr(&self) -> SocketAddr {
            self.addr
        }

        async fn send_packet(&self, to: &Destination, packet: &[u8]) -> Result<(), SendError> {
            let (to, len, limit) = (canonical_addr(to.addr), packet.len(), MAX_PACKET_BYTES);
            if *self.closed.borrow() {
                return Err(SendError::Closed);
            }
            if len > limit {
                return Err(SendError::TooLarge { to, len, limit });
            }
            // tokio's `send_to` would wait while the queue of the receiver is full. A transport
            // must drop the packet then.
            match self.sender.send_to(packet, socket(&self.dir, to, "packets")) {
                Ok(_) => Ok(()),
                Err(error) if LOST.contains(&error.kind()) => Ok(()),
                Err(source) => Err(SendError::Io { to, source }),
            }
        }

        fn poll_recv_packet(
            &self,
            cx: &mut Context<'_>,
            buf: &mut [u8],
        ) -> Poll<Result<(usize, Source), RecvError>> {
            // Register before the check of `closed`. Otherwise a close between the two would be
            // missed.
            self.receiver.register(cx.waker());
            let mut received = [0; MAX_PACKET_BYTES + 1];
            loop {
                if *self.closed.borrow() {
                    return Poll::Ready(Err(RecvError::Closed));
                }
                // The system truncates packets that do not fit the buffer. A transport must never
                // deliver a part of a packet, so this uses a buffer with one more byte.
                let mut packet = ReadBuf::new(&mut received);
                let from = ready!(self.packets.poll_recv_from(cx, &mut packet))?;
                let (packet, source) = (packet.filled(), from.as_pathname().and_then(address));
                // Empty packets, and those from sockets of other programs, must not be delivered
                // either.
                let room = buf.get_mut(..packet.len()).filter(|room| !room.is_empty());
                if let (Some(room), Some(source), ..=MAX_PACKET_BYTES) =
                    (room, source, packet.len())
                {
                    room.copy_from_slice(packet);
                    return Poll::Ready(Ok((packet.len(), source.into())));
                }
            }
        }

        async fn open_stream(
            &self,
            to: &Destination,
            within: Duration,
        ) -> Result<UnixStream, OpenError> {
            let to = canonical_addr(to.addr);
            let dial = UnixStream::connect(socket(&self.dir, to, "streams"));
            tokio::select! {
                biased;
                () = self.closed() => Err(OpenError::Closed),
                dialled = dial => dialled.map_err(|source| OpenError::Io { to, source }),
                () = sleep(within) => Err(OpenError::Timeout { to, timeout: within }),
            }
        }

        async fn accept_stream(&self) -> Result<(UnixStream, Source), RecvError> {
            // The dialling socket has no name. The address is not needed, because answers use the
            // stream.
            let nameless = SocketAddr::from(([127, 0, 0, 1], 0));
            tokio::select! {
                biased;
                () = self.closed() => Err(RecvError::Closed),
                // A cancelled accept must not lose a stream. tokio guarantees this.
                accepted = self.streams.accept() => Ok((accepted?.0, nameless.into())),
            }
        }

        fn max_packet_bytes(&self, _: &Destination) -> usize {
            MAX_PACKET_BYTES
        }

        async fn close(&self) {
            self.unlink();
            // Close the streams that were not accepted. Otherwise their peers would wait until the
            // transport is dropped.
            while let Some(Ok(stream)) = self.streams.accept().now_or_never() {
                drop(stream);
            }
            self.receiver.wake();
        }
    }

    impl Drop for UnixTransport {
        fn drop(&mut self) {
            self.unlink();
        }
    }

    /// Returns the path of a node's socket, for packets or for streams.
    fn socket(dir: &Path, addr: SocketAddr, of: &str) -> PathBuf {
        dir.join(format!("{addr}.{of}"))
    }

    /// Returns the node that has this packet socket.
    fn address(socket: &Path) -> Option<SocketAddr> {
        socket.file_name()?.to_str()?.strip_suffix(".packets")?.parse().ok()
    }

    pub(crate) async fn run() -> Result<(), Box<dyn Error>> {
        let (mut out, dir, last_port) = (io::stdout(), tempfile::tempdir()?, Cell::new(1024));
        // With any other address than loopback, a node would require keys.
        let fresh = || SocketAddr::from(([127, 0, 0, 1], last_port.replace(last_port.get() + 1)));
        let bind = |addr: Option<_>| UnixTransport::bind(dir.path(), addr.unwrap_or_else(fresh));
        // This panics with the requirement that is not met. In your own crate, call it in a test.
        conformance::check(async |addr| bind(addr).expect("two sockets")).await;
        writeln!(out, "the transport has passed the conformance suite")?;

        let (builder, mut messages) = Builder::new(Config::lan("a")).messages();
        let a = builder.start(bind(None)?).await?;
        let b = Memberlist::start(bind(None)?, Config::lan("b")).await?;
        b.join([a.addr().to_string()]).await?;
        writeln!(out, "b has joined a at {}; a ping took {:?}", a.addr(), b.ping("a").await?)?;
        b.send_reliable("a", "over a Unix stream").await?;
        let message = messages.next().await.ok_or("a was shut down")?;
        writeln!(out, "a has received {:?}", message.payload)?;

        a.shutdown().await;
        b.shutdown().await;
        Ok(())
    }
}

#[cfg(unix)]
#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    unix::run().await
}

#[cfg(not(unix))]
fn main() {
    panic!("this example needs Unix sockets");
}
