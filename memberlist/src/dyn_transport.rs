//! A transport and its streams as trait objects, so that this crate compiles the node once for all
//! transports.
//!
//! The crate that polls a future also compiles it, even if its function is not generic. So the
//! handle gets each large future in a box, from a function that is neither generic nor async.

use std::any::Any;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use memberlist_transport::memory::MemoryProcess;
use memberlist_transport::{
    CertificateStatus, ClusterKeys, Destination, EcoString, IdleStream, OpenError, ReadWrite,
    RecvError, Source, Transport,
};

/// A stream of any transport.
pub(crate) type DynStream = Box<dyn DowncastStream>;

/// A stream whose transport can take it back, for [`Transport::make_idle`].
pub(crate) trait DowncastStream: ReadWrite {
    fn into_any(self: Box<Self>) -> Box<dyn Any + Send>;
}

impl<S: ReadWrite + 'static> DowncastStream for S {
    fn into_any(self: Box<Self>) -> Box<dyn Any + Send> {
        self
    }
}

/// The methods of [`Transport`] that a node uses.
///
/// `send_packet` is missing, since its box would cost an allocation for each packet. The driver
/// calls it on the real type.
pub(crate) trait DynTransport: Send + Sync + 'static {
    fn open_stream<'a>(
        &'a self,
        to: &'a Destination,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<DynStream, OpenError>>;
    fn accept_stream(&self) -> BoxFuture<'_, Result<(DynStream, Source), RecvError>>;
    fn make_idle<'a>(
        &'a self,
        stream: DynStream,
        to: Option<&'a Destination>,
    ) -> BoxFuture<'a, io::Result<IdleStream>>;
    fn check_process<'a>(
        &'a self,
        to: &'a Destination,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<(), OpenError>>;
    fn interfaces_changed(&self) -> BoxFuture<'_, ()>;
    fn close(&self) -> BoxFuture<'_, ()>;

    fn advertise_addr(&self) -> SocketAddr;
    fn renew_advertise_addr(&self) -> io::Result<SocketAddr>;
    fn set_reached(&self, is_reached: Option<bool>);
    fn poll_recv_packet(
        &self,
        cx: &mut Context<'_>,
        buf: &mut [u8],
    ) -> Poll<Result<(usize, Source), RecvError>>;
    fn confirm_packet(&self, source: &Source);
    fn max_packet_bytes(&self, to: &Destination) -> usize;
    fn assured_packet_bytes(&self) -> usize;
    fn safe_packet_bytes(&self) -> Option<usize>;
    fn shows_crashes(&self) -> bool;
    fn needs_connections(&self) -> bool;
    fn release_connections(&self, except: &[SocketAddr]);
    fn rtt(&self, to: &Destination) -> Option<Duration>;
    fn needs_cluster_keys(&self) -> bool;
    #[cfg_attr(not(feature = "encryption"), expect(dead_code))]
    fn set_cluster_keys(&self, keys: Arc<dyn ClusterKeys>);
    fn own_name(&self) -> Option<EcoString>;
    fn certificate_status(&self) -> Option<CertificateStatus>;
    fn set_metrics_labels(&self, labels: &[(String, String)]);
    #[cfg_attr(not(feature = "metrics"), expect(dead_code))]
    fn write_metrics(&self);
    fn memory_process(&self) -> Option<MemoryProcess>;
}

impl<T: Transport> DynTransport for T {
    fn open_stream<'a>(
        &'a self,
        to: &'a Destination,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<DynStream, OpenError>> {
        Box::pin(async move {
            Ok(Box::new(Transport::open_stream(self, to, timeout).await?) as DynStream)
        })
    }

    fn accept_stream(&self) -> BoxFuture<'_, Result<(DynStream, Source), RecvError>> {
        Box::pin(async move {
            let (stream, source) = Transport::accept_stream(self).await?;
            Ok((Box::new(stream) as DynStream, source))
        })
    }

    fn make_idle<'a>(
        &'a self,
        stream: DynStream,
        to: Option<&'a Destination>,
    ) -> BoxFuture<'a, io::Result<IdleStream>> {
        Box::pin(async move {
            let Ok(stream) = stream.into_any().downcast::<T::Stream>() else {
                return Err(io::Error::other("the stream belongs to another transport"));
            };
            Transport::make_idle(self, *stream, to).await
        })
    }

    fn check_process<'a>(
        &'a self,
        to: &'a Destination,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<(), OpenError>> {
        Box::pin(Transport::check_process(self, to, timeout))
    }

    fn interfaces_changed(&self) -> BoxFuture<'_, ()> {
        Box::pin(Transport::interfaces_changed(self))
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(Transport::close(self))
    }

    fn advertise_addr(&self) -> SocketAddr {
        Transport::advertise_addr(self)
    }

    fn renew_advertise_addr(&self) -> io::Result<SocketAddr> {
        Transport::renew_advertise_addr(self)
    }

    fn set_reached(&self, is_reached: Option<bool>) {
        Transport::set_reached(self, is_reached);
    }

    fn poll_recv_packet(
        &self,
        cx: &mut Context<'_>,
        buf: &mut [u8],
    ) -> Poll<Result<(usize, Source), RecvError>> {
        Transport::poll_recv_packet(self, cx, buf)
    }

    fn confirm_packet(&self, source: &Source) {
        Transport::confirm_packet(self, source);
    }

    fn max_packet_bytes(&self, to: &Destination) -> usize {
        Transport::max_packet_bytes(self, to)
    }

    fn assured_packet_bytes(&self) -> usize {
        Transport::assured_packet_bytes(self)
    }

    fn safe_packet_bytes(&self) -> Option<usize> {
        Transport::safe_packet_bytes(self)
    }

    fn shows_crashes(&self) -> bool {
        Transport::shows_crashes(self)
    }

    fn needs_connections(&self) -> bool {
        Transport::needs_connections(self)
    }

    fn release_connections(&self, except: &[SocketAddr]) {
        Transport::release_connections(self, except);
    }

    fn rtt(&self, to: &Destination) -> Option<Duration> {
        Transport::rtt(self, to)
    }

    fn needs_cluster_keys(&self) -> bool {
        Transport::needs_cluster_keys(self)
    }

    fn set_cluster_keys(&self, keys: Arc<dyn ClusterKeys>) {
        Transport::set_cluster_keys(self, keys);
    }

    fn own_name(&self) -> Option<EcoString> {
        Transport::own_name(self)
    }

    fn certificate_status(&self) -> Option<CertificateStatus> {
        Transport::certificate_status(self)
    }

    fn set_metrics_labels(&self, labels: &[(String, String)]) {
        Transport::set_metrics_labels(self, labels);
    }

    fn write_metrics(&self) {
        Transport::write_metrics(self);
    }

    fn memory_process(&self) -> Option<MemoryProcess> {
        Transport::memory_process(self)
    }
}
