//! Optional overrides for the three transports' limits and timeouts.

use std::time::Duration;

use super::{BindError, TransportKind};

/// Defines [`TransportTuning`], along with the methods that iterate over its fields.
macro_rules! tuning {
    ($($(#[cfg($feature:meta)])? $field:ident: $type:ty,)*) => {
        /// The limits and timeouts in a [`TransportConfig`](super::TransportConfig).
        ///
        /// Each field overrides the one with the same name in `NetConfig`, `TcpConfig` or
        /// `QuicConfig`, where it is documented. `None` keeps the default. Setting a field that the
        /// selected transport doesn't have is an error.
        #[derive(Clone, PartialEq, Eq, Debug, Default)]
        #[non_exhaustive]
        pub struct TransportTuning {
            $(
                #[doc = concat!("Replaces the transport's `", stringify!($field), "`.")]
                $(#[cfg($feature)])?
                pub $field: Option<$type>,
            )*
        }

        impl TransportTuning {
            /// Returns the names of the fields that are set.
            fn given(&self) -> Vec<&'static str> {
                let mut names = Vec::new();
                $(
                    $(#[cfg($feature)])?
                    if self.$field.is_some() {
                        names.push(stringify!($field));
                    }
                )*
                names
            }
        }

        /// A file's `transport` table.
        #[cfg(feature = "serde")]
        #[derive(serde::Deserialize, Default, Debug)]
        #[serde(default, deny_unknown_fields, expecting = "a table of settings")]
        pub(crate) struct TransportTable {
            pub(super) kind: TransportKind,
            #[serde(deserialize_with = "memberlist_protocol::config_serde::given")]
            pub(super) bind_addr: Option<super::file::BindAddr>,
            pub(super) advertise_addr: Option<super::Advertise>,
            pub(super) advertise_network: Option<memberlist_transport::ip::IpNet>,
            pub(super) shows_crashes: bool,
            pub(super) tls: Option<memberlist_protocol::config_serde::Table<super::TlsPaths>>,
            $(
                $(#[cfg($feature)])?
                #[serde(deserialize_with = "super::file::read")]
                $field: Option<$type>,
            )*
        }

        #[cfg(feature = "serde")]
        impl TransportTable {
            pub(super) fn take_tuning(&mut self) -> TransportTuning {
                TransportTuning { $($(#[cfg($feature)])? $field: self.$field.take(),)* }
            }
        }

        #[cfg(feature = "serde")]
        impl TransportTuning {
            pub(super) fn write_fields<M: serde::ser::SerializeMap>(
                &self,
                map: &mut M,
            ) -> Result<(), M::Error> {
                $(
                    $(#[cfg($feature)])?
                    if let Some(value) = &self.$field {
                        map.serialize_entry(stringify!($field), &super::file::Value::write(value))?;
                    }
                )*
                Ok(())
            }
        }
    };
}

tuning! {
    #[cfg(feature = "net")]
    bind_addrs: Vec<std::net::SocketAddr>,
    #[cfg(feature = "net")]
    allowed: Option<Vec<crate::net::IpNet>>,
    #[cfg(feature = "_quic")]
    congestion_control: crate::quic::CongestionControl,
    udp_recv_buffer_bytes: usize,
    udp_send_buffer_bytes: usize,
    max_packet_bytes: usize,
    max_packets_waiting: usize,
    max_packets_received: usize,
    max_connections: usize,
    max_connections_per_source: usize,
    max_handshakes: usize,
    max_handshakes_per_source: usize,
    retry_above_handshakes: usize,
    max_inbound_streams: usize,
    max_inbound_streams_per_connection: u32,
    handshake_timeout: Duration,
    idle_timeout: Duration,
    unanswered_timeout: Duration,
    initial_rtt: Duration,
    read_timeout: Duration,
    write_timeout: Duration,
    stream_timeout: Option<Duration>,
}

/// Moves each listed field that is set into a transport's config.
macro_rules! move_fields {
    ($tuning:ident => $config:ident: $($field:ident),* $(,)?) => {
        $(
            if let Some(value) = $tuning.$field.take() {
                $config.$field = value;
            }
        )*
    };
}

impl TransportTuning {
    #[cfg(feature = "net")]
    pub(super) fn apply_to_net(mut self, net: &mut crate::net::NetConfig) -> Result<(), BindError> {
        move_fields!(self => net:
            bind_addrs, allowed, udp_recv_buffer_bytes, udp_send_buffer_bytes, max_packet_bytes,
            max_inbound_streams, read_timeout, write_timeout, stream_timeout,
        );
        self.reject_rest(TransportKind::Net)
    }

    #[cfg(feature = "_tcp")]
    pub(super) fn apply_to_tcp(mut self, tcp: &mut crate::tcp::TcpConfig) -> Result<(), BindError> {
        move_fields!(self => tcp:
            max_packets_waiting, max_packets_received, max_connections, max_connections_per_source,
            max_handshakes, max_handshakes_per_source, max_inbound_streams, handshake_timeout,
            idle_timeout, read_timeout, write_timeout, stream_timeout,
        );
        self.reject_rest(TransportKind::Tcp)
    }

    #[cfg(feature = "_quic")]
    pub(super) fn apply_to_quic(
        mut self,
        quic: &mut crate::quic::QuicConfig,
    ) -> Result<(), BindError> {
        move_fields!(self => quic:
            congestion_control, udp_recv_buffer_bytes, udp_send_buffer_bytes, max_packets_waiting,
            max_packets_received, max_connections, max_connections_per_source, max_handshakes,
            max_handshakes_per_source, retry_above_handshakes, max_inbound_streams,
            max_inbound_streams_per_connection, handshake_timeout, idle_timeout,
            unanswered_timeout, initial_rtt, read_timeout, write_timeout, stream_timeout,
        );
        self.reject_rest(TransportKind::Quic)
    }

    /// Fails if any setting wasn't used. Silently ignoring one such as `allowed` would leave a port
    /// open.
    fn reject_rest(&self, kind: TransportKind) -> Result<(), BindError> {
        let names = self.given();
        if names.is_empty() { Ok(()) } else { Err(BindError::UnusedSettings { kind, names }) }
    }
}

#[cfg(all(test, feature = "serde", feature = "net", feature = "_tcp", feature = "_quic"))]
mod tests {
    use std::fmt::Debug;

    use serde_json::{Map, Value, json};

    use super::*;
    use crate::TransportConfig;

    /// Returns the names of the fields that are not in `TransportConfig` itself, with their values.
    fn plain_fields(config: &impl Debug) -> Vec<(String, String)> {
        let text = format!("{config:#?}").replace("\n        ", "");
        let lines = text.lines().filter_map(|line| line.strip_prefix("    ")?.split_once(": "));
        let own =
            ["bind_addr", "advertise_addr", "advertise_network", "shows_crashes", "tls", "memory"];
        let plain = lines.filter(|(name, _)| !own.contains(name));
        plain.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    fn unusual_value(name: &str) -> Value {
        match name {
            "bind_addrs" => json!(["127.0.0.1:7", "[::1]:7"]),
            "allowed" => json!(["10.0.0.0/8"]),
            "congestion_control" => json!("bbr"),
            _ if name.ends_with("timeout") || name == "initial_rtt" => json!("77ms"),
            _ => json!(77),
        }
    }

    fn assert_all_fields_change<C: Debug>(
        mut config: C,
        apply: fn(TransportTuning, &mut C) -> Result<(), BindError>,
    ) {
        let before = plain_fields(&config);
        assert!(before.len() >= 9, "{before:?}");
        let table: Map<_, _> =
            before.iter().map(|(name, _)| (name.clone(), unusual_value(name))).collect();
        let read: TransportConfig = serde_json::from_value(table.clone().into()).unwrap();
        assert_eq!(json!(read.tuning), Value::Object(table));

        apply(read.tuning, &mut config).unwrap();
        for (before, after) in before.iter().zip(plain_fields(&config)) {
            assert_ne!(*before, after);
        }
    }

    #[test]
    fn a_file_can_change_each_plain_field_of_each_transport() {
        let addr = ([127, 0, 0, 1], 0).into();
        let quic = crate::quic::QuicConfig::without_certificates(addr).unwrap();
        assert_all_fields_change(crate::net::NetConfig::new(addr), TransportTuning::apply_to_net);
        assert_all_fields_change(crate::tcp::TcpConfig::new(addr), TransportTuning::apply_to_tcp);
        assert_all_fields_change(quic, TransportTuning::apply_to_quic);
    }
}
