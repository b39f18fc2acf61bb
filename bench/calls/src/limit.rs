//! The lower limit for a call: a bare TCP socket with reused buffers. Each direction costs one
//! copy, one encryption and one decryption.

use memberlist::Bytes;
use memberlist_bench_fleet::KEY;
use ring::aead::{AES_128_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::Result;
use crate::workload::Workload;

/// Times round trips in which the server replies with the first `reply_bytes` of the payload.
pub(crate) async fn round_trips(workload: Workload, reply_bytes: usize) -> Result<f64> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let mut client = Endpoint::new(TcpStream::connect(listener.local_addr()?).await?)?;
    let mut server = Endpoint::new(listener.accept().await?.0)?;

    let bytes = workload.bytes;
    tokio::spawn(async move {
        let mut buffer = Vec::new();
        while let Ok(payload) = server.receive(&mut buffer, bytes).await {
            if server.send(&payload[..reply_bytes]).await.is_err() {
                break;
            }
        }
    });

    let mut buffer = Vec::new();
    let round_trip = async move |payload: Bytes| {
        client.send(&payload).await?;
        client.receive(&mut buffer, reply_bytes).await?;
        Ok(())
    };
    workload.time(round_trip).await
}

struct Endpoint {
    stream: TcpStream,
    key: LessSafeKey,
    send_buffer: Vec<u8>,
}

impl Endpoint {
    fn new(stream: TcpStream) -> Result<Self> {
        stream.set_nodelay(true)?;
        let key = UnboundKey::new(&AES_128_GCM, &KEY[..16]).map_err(|_| "invalid key")?;
        Ok(Self { stream, key: LessSafeKey::new(key), send_buffer: Vec::new() })
    }

    async fn send(&mut self, payload: &[u8]) -> Result<()> {
        self.send_buffer.clear();
        self.send_buffer.extend_from_slice(payload);
        let sealed =
            self.key.seal_in_place_append_tag(nonce(), Aad::empty(), &mut self.send_buffer);
        sealed.map_err(|_| "encryption failed")?;
        Ok(self.stream.write_all(&self.send_buffer).await?)
    }

    async fn receive<'a>(&mut self, buffer: &'a mut Vec<u8>, bytes: usize) -> Result<&'a [u8]> {
        let expected = bytes + AES_128_GCM.tag_len();
        // After a read that fills the buffer, tokio assumes that more data is waiting. The spare
        // byte saves the system call that would find none.
        buffer.resize(expected + 1, 0);
        let mut filled = 0;
        while filled < expected {
            match self.stream.read(&mut buffer[filled..]).await? {
                0 => return Err("the other end closed the connection".into()),
                read => filled += read,
            }
        }

        let opened = self.key.open_in_place(nonce(), Aad::empty(), &mut buffer[..expected]);
        Ok(opened.map_err(|_| "decryption failed")?)
    }
}

/// Reusing a nonce is insecure, but takes the same time, and the key is public anyway.
fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; 12])
}
