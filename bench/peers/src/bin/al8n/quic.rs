//! The crate's QUIC transport with mutual TLS, and the settings that cost it the least.

use std::error::Error;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use al8n::quic::QuicTransportOptions;
use al8n::quic::stream_layer::quinn::Options;
use al8n::tokio::{TokioQuicTransport, TokioQuinn, TokioSocketAddrResolver};
use al8n::transport::Transport;
use memberlist_bench_fleet::Spec;
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use rustls::client::Resumption;
use rustls::pki_types::PrivateKeyDer;
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, RootCertStore, ServerConfig};

use crate::Id;

pub(crate) type Quic = TokioQuicTransport<Id, TokioSocketAddrResolver, TokioQuinn>;

const SERVER_NAME: &str = "node";
const IDLE_TIMEOUT_MS: u32 = 600_000;
/// The crate can't disable keep-alives, so their interval outlasts the benchmark.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(86_400);

pub(crate) fn options(spec: &Spec) -> Result<<Quic as Transport>::Options, String> {
    static SHARED: LazyLock<Result<Options, String>> =
        LazyLock::new(|| quinn_options().map_err(|error| error.to_string()));

    let mut options =
        QuicTransportOptions::with_stream_layer_options(Id::new(&spec.name), SHARED.clone()?);
    options.add_bind_address(spec.bind);
    Ok(options.with_connection_ttl(None))
}

/// All nodes share one certificate, as they do in this library's column.
fn quinn_options() -> Result<Options, Box<dyn Error>> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let identity = rcgen::generate_simple_self_signed([SERVER_NAME.to_owned()])?;
    let chain = vec![identity.cert.der().clone()];
    let key = PrivateKeyDer::from(identity.signing_key);
    let mut roots = RootCertStore::empty();
    roots.add(chain[0].clone())?;
    let roots = Arc::new(roots);

    let verifier =
        WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider));
    let mut server = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(verifier.build()?)
        .with_single_cert(chain.clone(), key.clone_key())?;
    server.send_tls13_tickets = 0;
    let mut client = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_client_auth_cert(chain, key)?;
    client.resumption = Resumption::disabled();

    let server = quinn::ServerConfig::with_crypto(Arc::new(QuicServerConfig::try_from(server)?));
    let client = quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(client)?));
    // The crate can't disable MTU discovery either, but this leaves it nothing to probe for.
    let mut endpoint = quinn::EndpointConfig::default();
    endpoint.max_udp_payload_size(1200)?;
    Ok(Options::new(SERVER_NAME, server, client, endpoint)
        .with_max_idle_timeout(IDLE_TIMEOUT_MS)
        .with_keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .with_max_concurrent_stream_limit(16))
}
