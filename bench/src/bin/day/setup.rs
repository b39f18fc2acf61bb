//! The transports and settings of the nodes.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum;
use memberlist::any_transport::TlsPaths;
use memberlist::security::SecretKey;
use memberlist::{Config, Encryption, TransportConfig, TransportKind};
use memberlist_bench::cluster::network::Network;

/// The hosts below this number are the seeds.
pub(crate) const SEEDS: usize = 3;
const ZONES: [&str; 3] = ["eu", "us", "ap"];
const MONTH: Duration = Duration::from_secs(30 * 86_400);

/// A transport, with or without certificates. All setups have keys.
#[derive(Clone, Copy, ValueEnum)]
pub(crate) enum Setup {
    Net,
    TcpTls,
    Quic,
    QuicTls,
}

impl Setup {
    pub(crate) fn has_certificates(self) -> bool {
        matches!(self, Self::TcpTls | Self::QuicTls)
    }

    pub(crate) fn transport(self, host: usize, certificates: PathBuf) -> TransportConfig {
        let kind = match self {
            Self::Net => TransportKind::Net,
            Self::TcpTls => TransportKind::Tcp,
            Self::Quic | Self::QuicTls => TransportKind::Quic,
        };
        let addresses = Network::Wan.host(host);
        let mut config = TransportConfig::new(kind, addresses.bind);
        config.advertise_addr = Some(addresses.advertise);
        config.shows_crashes = kind == TransportKind::Quic;

        if self.has_certificates() {
            let mut paths = TlsPaths::in_dir(certificates);
            paths.bind_names = true;
            config.tls = Some(paths);
        }
        config
    }
}

impl fmt::Display for Setup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}

/// Returns the settings that the manual's page `wan` recommends.
pub(crate) fn config(name: &str, host: usize) -> Config {
    let join_key = SecretKey::from_bytes(&[7; 32]).expect("32 bytes are a key");
    let mut encryption = Encryption::from_join_key(join_key);
    encryption.rotate_every = Some(MONTH);

    let mut config = Config::wan(name);
    config.encryption = Some(encryption);
    config.label = "day".into();
    config.protocol.zone = ZONES[host % ZONES.len()].into();
    config.protocol.probe_timeout_round_trips = 5;
    config.seeds = (0..SEEDS).map(|seed| Network::Wan.host(seed).advertise.to_string()).collect();
    config
}
