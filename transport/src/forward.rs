//! The methods that an enum of transports forwards to its variants.

/// Implements each method of `Transport` whose signature has no stream. It is not a stable API.
///
/// The macro `$dispatch!(self, |inner| call)` must evaluate the call with the content of any
/// variant.
#[doc(hidden)]
#[macro_export]
macro_rules! forward_to_variants {
    ($dispatch:ident) => {
        fn advertise_addr(&self) -> std::net::SocketAddr {
            $dispatch!(self, |inner| inner.advertise_addr())
        }

        fn set_reached(&self, is_reached: Option<bool>) {
            $dispatch!(self, |inner| inner.set_reached(is_reached))
        }

        fn renew_advertise_addr(&self) -> std::io::Result<std::net::SocketAddr> {
            $dispatch!(self, |inner| inner.renew_advertise_addr())
        }

        async fn interfaces_changed(&self) {
            $dispatch!(self, |inner| inner.interfaces_changed().await);
        }

        async fn send_packet(
            &self,
            to: &$crate::Destination,
            packet: &[u8],
        ) -> Result<(), $crate::SendError> {
            $dispatch!(self, |inner| inner.send_packet(to, packet).await)
        }

        fn poll_recv_packet(
            &self,
            cx: &mut std::task::Context<'_>,
            buf: &mut [u8],
        ) -> std::task::Poll<Result<(usize, $crate::Source), $crate::RecvError>> {
            $dispatch!(self, |inner| inner.poll_recv_packet(cx, buf))
        }

        fn confirm_packet(&self, source: &$crate::Source) {
            $dispatch!(self, |inner| inner.confirm_packet(source));
        }

        fn shows_crashes(&self) -> bool {
            $dispatch!(self, |inner| inner.shows_crashes())
        }

        async fn check_process(
            &self,
            to: &$crate::Destination,
            timeout: std::time::Duration,
        ) -> Result<(), $crate::OpenError> {
            $dispatch!(self, |inner| inner.check_process(to, timeout).await)
        }

        fn needs_connections(&self) -> bool {
            $dispatch!(self, |inner| inner.needs_connections())
        }

        fn memory_process(&self) -> Option<$crate::memory::MemoryProcess> {
            $dispatch!(self, |inner| inner.memory_process())
        }

        fn release_connections(&self, except: &[std::net::SocketAddr]) {
            $dispatch!(self, |inner| inner.release_connections(except));
        }

        #[allow(deprecated, reason = "programs of earlier releases may still call it")]
        fn streams_need_connections(&self) -> bool {
            $dispatch!(self, |inner| inner.streams_need_connections())
        }

        fn max_packet_bytes(&self, to: &$crate::Destination) -> usize {
            $dispatch!(self, |inner| inner.max_packet_bytes(to))
        }

        fn assured_packet_bytes(&self) -> usize {
            $dispatch!(self, |inner| inner.assured_packet_bytes())
        }

        fn safe_packet_bytes(&self) -> Option<usize> {
            $dispatch!(self, |inner| inner.safe_packet_bytes())
        }

        fn rtt(&self, to: &$crate::Destination) -> Option<std::time::Duration> {
            $dispatch!(self, |inner| inner.rtt(to))
        }

        fn is_encrypted(&self) -> bool {
            $dispatch!(self, |inner| inner.is_encrypted())
        }

        fn needs_cluster_keys(&self) -> bool {
            $dispatch!(self, |inner| inner.needs_cluster_keys())
        }

        fn set_cluster_keys(&self, keys: std::sync::Arc<dyn $crate::ClusterKeys>) {
            $dispatch!(self, |inner| inner.set_cluster_keys(keys));
        }

        fn own_name(&self) -> Option<$crate::EcoString> {
            $dispatch!(self, |inner| inner.own_name())
        }

        fn certificate_status(&self) -> Option<$crate::CertificateStatus> {
            $dispatch!(self, |inner| inner.certificate_status())
        }

        fn write_metrics(&self) {
            $dispatch!(self, |inner| inner.write_metrics());
        }

        fn set_metrics_labels(&self, labels: &[(String, String)]) {
            $dispatch!(self, |inner| inner.set_metrics_labels(labels));
        }

        async fn close(&self) {
            $dispatch!(self, |inner| inner.close().await);
        }
    };
}
