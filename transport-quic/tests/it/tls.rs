//! Which peers are accepted, and the errors for the others.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use memberlist_transport::conformance::pace_paused_clock;
use memberlist_transport::{Destination, OpenError, SendError, Transport};
use memberlist_transport_quic::{ClusterCa, QuicTransport, TlsConfig, TlsError};
use quinn::crypto::rustls::QuicClientConfig;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, KeyPair};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore, ServerConfig};

use crate::common::{
    TIMEOUT, bind, bind_with, ca, exchange, recv, ring_provider, to, until, within,
};

fn roots(ca: &ClusterCa) -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(ca.cert_pem().as_bytes()).unwrap()).unwrap();
    roots
}

fn builder(ca: &ClusterCa) -> rustls::ConfigBuilder<ClientConfig, rustls::client::WantsClientCert> {
    let provider = ring_provider();
    ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_root_certificates(roots(ca))
}

/// Dials `node` with a custom client, and returns the reason why the connection ended.
async fn close_reason(client: ClientConfig, server: &QuicTransport) -> quinn::ConnectionError {
    let client = QuicClientConfig::try_from(client).unwrap();
    let endpoint = quinn::Endpoint::client("127.0.0.1:0".parse().unwrap()).unwrap();
    let config = quinn::ClientConfig::new(Arc::new(client));
    let dialled = endpoint.connect_with(config, server.advertise_addr(), "node").unwrap();
    let dialled = within("the handshake", dialled).await;
    match dialled {
        Ok(connection) => within("the end of the connection", connection.closed()).await,
        Err(error) => error,
    }
}

/// Returns the error of a dial that is refused.
async fn refusal(from: &QuicTransport, to: &Destination) -> String {
    match from.open_stream(to, TIMEOUT).await {
        Err(OpenError::Io { source, .. }) => source.to_string(),
        Err(error) => panic!("{error}"),
        // A TLS client completes its handshake before the server has checked its certificate.
        Ok(mut stream) => {
            let mut answer = Vec::new();
            let read = tokio::io::AsyncReadExt::read_to_end(&mut stream, &mut answer);
            within("the refusal", read).await.unwrap_err().to_string()
        }
    }
}

#[test]
fn certificates_with_byte_order_marks_and_crlf_are_read() {
    let ca = ca();
    let node = ca.issue("node").unwrap();
    let saved = |text: &str| format!("\u{feff}{}", text.replace('\n', "\r\n")).into_bytes();
    let (cert, key, roots) = (&node.cert_pem, &node.key_pem, ca.cert_pem());
    TlsConfig::from_pem(&saved(cert), &saved(key), &saved(roots)).unwrap();
    let utf_16: Vec<u8> =
        format!("\u{feff}{key}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    let error = TlsConfig::from_pem(cert.as_bytes(), &utf_16, roots.as_bytes()).unwrap_err();
    assert_eq!(
        error.to_string(),
        "the key is not PEM: it is neither DER nor UTF-8 text; save it as UTF-8"
    );
}

#[tokio::test]
async fn certificates_of_another_ca_are_refused_on_both_sides() {
    let (ours, theirs) = (ca(), ca());
    let node = bind(ours.tls("node").unwrap());
    let foreign = bind(theirs.tls("node").unwrap());
    let text = refusal(&foreign, &to(&node)).await;
    assert!(text.contains("this node rejected the peer") && text.contains("CA"), "{text}");
    until("the failed handshake", || node.stats().handshakes_failed >= 1).await;

    // A node that trusts this CA, and has a certificate of another one.
    let certificate = theirs.issue("node").unwrap();
    let half = TlsConfig::from_pem(
        certificate.cert_pem.as_bytes(),
        certificate.key_pem.as_bytes(),
        ours.cert_pem().as_bytes(),
    );
    let half = bind(half.unwrap());
    let text = refusal(&half, &to(&node)).await;
    assert!(text.contains("CA"), "{text}");
    until("the failed handshake", || node.stats().handshakes_failed >= 2).await;
    // Packets fail with the same reason.
    let error = async {
        loop {
            if let Err(SendError::Io { source, .. }) = half.send_packet(&to(&node), b"x").await {
                return source.to_string();
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let text = within("the error of a packet", error).await;
    assert!(text.contains("CA"), "{text}");

    assert_eq!(node.stats().connections_accepted, 0);
    let member = bind(ours.tls("member").unwrap());
    exchange(&member, &node, b"undisturbed").await;
}

#[tokio::test]
async fn expired_certificates_are_refused() {
    let ca = ca();
    let node = bind(ca.tls("node").unwrap());
    let expired = ca.issue_for("old", Duration::ZERO).unwrap();
    let tls = TlsConfig::from_pem(
        expired.cert_pem.as_bytes(),
        expired.key_pem.as_bytes(),
        ca.cert_pem().as_bytes(),
    );
    // Dates of certificates have a resolution of one second.
    tokio::time::sleep(Duration::from_millis(1100)).await;
    let old = bind(tls.unwrap());
    let text = refusal(&old, &to(&node)).await;
    assert!(text.contains("expired"), "{text}");
    let text = refusal(&node, &to(&old)).await;
    assert!(text.contains("expired"), "{text}");
}

#[tokio::test]
async fn a_connection_ends_when_the_certificate_of_its_peer_expires() {
    let ca = ca();
    let bind = |tls| bind_with(tls, |config| config.idle_timeout = Duration::from_secs(3600));
    let node = bind(ca.tls("node").unwrap());
    let short = ca.issue_for("short", Duration::from_secs(10)).unwrap();
    let [cert, key, ca] = [&short.cert_pem, &short.key_pem, ca.cert_pem()].map(str::as_bytes);
    let short = TlsConfig::from_pem(cert, key, ca).unwrap();
    let peer = bind(short.clone());
    exchange(&peer, &node, b"before").await;
    until("the certificate has expired", || short.check_expiry().is_err()).await;

    // The clock now jumps past the next periodic check.
    tokio::time::pause();
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(node.stats().connections_revoked, 1);
}

/// Creates a CA that expired an hour ago. Its certificates are valid for 90 days.
fn expired_ca() -> ClusterCa {
    const HOUR: Duration = Duration::from_secs(3600);
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new([]).unwrap();
    params.distinguished_name.push(DnType::CommonName, "an expired CA");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.not_before = (SystemTime::now() - 2 * HOUR).into();
    params.not_after = (SystemTime::now() - HOUR).into();
    let cert = params.self_signed(&key).unwrap();
    ClusterCa::from_pem(&cert.pem(), &key.serialize_pem()).unwrap()
}

fn tls(issuer: &ClusterCa, trusted: &[&ClusterCa]) -> TlsConfig {
    let node = issuer.issue("node").unwrap();
    let trusted: String = trusted.iter().map(|ca| ca.cert_pem()).collect();
    TlsConfig::from_pem(node.cert_pem.as_bytes(), node.key_pem.as_bytes(), trusted.as_bytes())
        .unwrap()
}

#[tokio::test]
async fn an_expired_ca_is_not_trusted() {
    let (valid, expired) = (ca(), expired_ca());
    let node = bind(tls(&valid, &[&expired, &valid]));
    let old = bind(tls(&expired, &[&valid]));
    for (from, peer) in [(&old, &node), (&node, &old)] {
        let text = refusal(from, &to(peer)).await;
        assert!(text.contains("expired"), "{text}");
    }
    let stats = node.stats();
    assert_eq!((stats.connections_accepted, stats.connections_dialled), (0, 0));
    // The other CA is still trusted.
    exchange(&bind(tls(&valid, &[&valid])), &node, b"x").await;

    let error = node.reload(tls(&valid, &[&expired])).unwrap_err();
    assert_eq!(error.to_string(), "the CA has expired");
    let error = node.reload(tls(&expired, &[&expired, &valid])).unwrap_err();
    assert_eq!(error.to_string(), "the issuer of the certificate has expired");
}

/// QUIC would panic at the first handshake.
#[test]
fn configurations_without_tls_1_3_are_refused() {
    let ca = ca();
    let certificate = ca.issue("node").unwrap();
    let chain = vec![CertificateDer::from_pem_slice(certificate.cert_pem.as_bytes()).unwrap()];
    let key = PrivateKeyDer::from_pem_slice(certificate.key_pem.as_bytes()).unwrap();
    let (old, new) = (&[&rustls::version::TLS12], &[&rustls::version::TLS13]);
    let server = |versions| {
        let builder = ServerConfig::builder_with_provider(ring_provider());
        let builder = builder.with_protocol_versions(versions).unwrap().with_no_client_auth();
        builder.with_single_cert(chain.clone(), key.clone_key()).unwrap()
    };
    let client = |versions| {
        let builder = ClientConfig::builder_with_provider(ring_provider());
        let builder = builder.with_protocol_versions(versions).unwrap();
        builder.with_root_certificates(roots(&ca)).with_no_client_auth()
    };
    TlsConfig::from_rustls(server(new), client(new)).unwrap();
    for (server, client) in [(server(old), client(new)), (server(new), client(old))] {
        let error = TlsConfig::from_rustls(server, client).unwrap_err();
        assert!(error.to_string().contains("TLS 1.3"), "{error}");
    }
}

#[test]
fn an_unlimited_validity_is_cut_to_the_maximum() {
    let ca = ca();
    let certificate = ca.issue_for("node", Duration::MAX).unwrap();
    let (cert, key) = (certificate.cert_pem.as_bytes(), certificate.key_pem.as_bytes());
    TlsConfig::from_pem(cert, key, ca.cert_pem().as_bytes()).unwrap();
}

#[tokio::test]
async fn clients_without_certificate_or_alpn_are_refused() {
    let ca = ca();
    let node = bind(ca.tls("node").unwrap());
    let mut without = builder(&ca).with_no_client_auth();
    without.alpn_protocols = vec![b"memberlist/2".to_vec()];
    let error = close_reason(without, &node).await;
    assert!(error.to_string().to_lowercase().contains("certificate"), "{error}");

    let certificate = ca.issue("web").unwrap();
    let chain = vec![CertificateDer::from_pem_slice(certificate.cert_pem.as_bytes()).unwrap()];
    let key = PrivateKeyDer::from_pem_slice(certificate.key_pem.as_bytes()).unwrap();
    let mut foreign = builder(&ca).with_client_auth_cert(chain, key).unwrap();
    foreign.alpn_protocols = vec![b"h3".to_vec()];
    let error = close_reason(foreign, &node).await;
    let quinn::ConnectionError::ConnectionClosed(close) = &error else { panic!("{error:?}") };
    // The TLS alert `no_application_protocol`.
    assert_eq!(u64::from(close.error_code), 0x100 + 120, "{error:?}");
    until("the failed handshakes", || node.stats().handshakes_failed == 2).await;
    assert_eq!(node.stats().connections_accepted, 0);
}

/// For example a web server at the address of a seed.
#[tokio::test]
async fn the_error_for_another_service_says_so() {
    let ca = ca();
    let certificate = ca.issue("web").unwrap();
    let chain = vec![CertificateDer::from_pem_slice(certificate.cert_pem.as_bytes()).unwrap()];
    let key = PrivateKeyDer::from_pem_slice(certificate.key_pem.as_bytes()).unwrap();
    let provider = ring_provider();
    let mut server = rustls::ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(chain, key)
        .unwrap();
    server.alpn_protocols = vec![b"h3".to_vec()];
    let server = quinn::crypto::rustls::QuicServerConfig::try_from(server).unwrap();
    let server = quinn::ServerConfig::with_crypto(Arc::new(server));
    let web = quinn::Endpoint::server(server, "127.0.0.1:0".parse().unwrap()).unwrap();
    let addr = web.local_addr().unwrap();
    tokio::spawn(async move {
        while let Some(incoming) = web.accept().await {
            // The handshake fails, which the other side checks.
            let _ = incoming.await;
        }
    });
    let node = bind(ca.tls("node").unwrap());
    let text = refusal(&node, &addr.into()).await;
    assert!(text.contains("memberlist/2"), "{text}");
}

fn named(transport: &QuicTransport, name: &str) -> Destination {
    Destination { name: Some(name.into()), ..to(transport) }
}

#[tokio::test]
async fn bound_names_are_reported_and_checked() {
    let ca = ca();
    let bound = |name: &str| bind(ca.tls(name).unwrap().bind_names(true).unwrap());
    let (a, b) = (bound("a"), bound("b"));
    assert_eq!(a.own_name().as_deref(), Some("a"));
    let source = exchange(&a, &b, b"who am I?").await;
    assert_eq!(source.authenticated_name.as_deref(), Some("a"));
    let source = exchange(&b, &a, b"and who am I?").await;
    assert_eq!(source.authenticated_name.as_deref(), Some("b"));

    a.send_packet(&named(&b, "b"), b"for you").await.unwrap();
    let error = a.open_stream(&named(&b, "c"), TIMEOUT).await.map(drop).unwrap_err();
    assert!(error.to_string().contains(r#"is for "b", but the expected name is "c""#), "{error}");
    let error = a.send_packet(&named(&b, "c"), b"for another").await.unwrap_err();
    assert!(error.to_string().contains(r#"is for "b", but the expected name is "c""#), "{error}");
    assert_eq!(a.stats().names_refused, 2);

    // Without bound names, no name is reported.
    let c = bind(ca.tls("c").unwrap());
    assert_eq!(c.own_name(), None);
    let source = exchange(&a, &c, b"nobody").await;
    assert_eq!(source.authenticated_name, None);
    c.send_packet(&named(&a, "whoever"), b"x").await.unwrap();
}

/// The first packets to an address are queued before the name of its member is known.
#[tokio::test(start_paused = true)]
async fn queued_packets_for_one_member_are_not_sent_to_another() {
    pace_paused_clock();
    let ca = ca();
    let bound = |name: &str| bind(ca.tls(name).unwrap().bind_names(true).unwrap());
    let (a, b) = (bound("a"), bound("b"));
    a.send_packet(&named(&b, "c"), b"for c only").await.unwrap();
    a.send_packet(&named(&b, "b"), b"for b").await.unwrap();
    let (received, _) = within("what is b's", recv(&b)).await.unwrap();
    assert_eq!(received, b"for b");
    assert_eq!((a.stats().packets_dropped_waiting, a.stats().packets_sent), (1, 1));
}

/// The key has lost its line breaks, for example in an environment variable.
#[test]
fn no_error_shows_a_private_key() {
    let ca = ca();
    let node = ca.issue("node").unwrap();
    let secret = node.key_pem.lines().nth(1).unwrap();
    let as_numbers = format!("{:?}", secret.as_bytes());
    let as_numbers = as_numbers.trim_matches(['[', ']']);
    let lines = Vec::from_iter(node.key_pem.lines());
    for key in [lines.concat(), lines.join(" ")] {
        let (cert, ca) = (node.cert_pem.as_bytes(), ca.cert_pem().as_bytes());
        let error = TlsConfig::from_pem(cert, key.as_bytes(), ca).unwrap_err();
        assert!(matches!(error, TlsError::NotPem { .. }), "{error}");
        for text in [error.to_string(), format!("{error:?}")] {
            assert!(!text.contains(secret) && !text.contains(as_numbers), "{text}");
        }
    }
}

#[tokio::test]
async fn bound_names_require_certificates_with_a_name() {
    let ca = ca();
    // An IP address is not a name.
    let nameless = ca.tls("127.0.0.1").unwrap();
    assert!(matches!(nameless.clone().bind_names(true), Err(TlsError::NoName)));
    let node = bind(ca.tls("node").unwrap().bind_names(true).unwrap());
    let nameless = bind(nameless);
    let text = refusal(&nameless, &to(&node)).await;
    assert!(text.contains("name"), "{text}");
    until("the refusal", || node.stats().names_refused == 1).await;
    let text = refusal(&node, &to(&nameless)).await;
    assert!(text.contains("name"), "{text}");
}

#[test]
fn errors_name_the_unusable_file() {
    let (ca, other_ca) = (ca(), ca());
    let node = ca.issue("node").unwrap();
    let (cert, key, root) =
        (node.cert_pem.as_bytes(), node.key_pem.as_bytes(), ca.cert_pem().as_bytes());
    TlsConfig::from_pem(cert, key, root).unwrap();

    let error = TlsConfig::from_pem(b"", key, root).unwrap_err();
    assert!(matches!(error, TlsError::Missing { kind: "certificate", .. }), "{error}");
    let error = TlsConfig::from_pem(cert, cert, root).unwrap_err();
    assert!(matches!(error, TlsError::Missing { kind: "private key", .. }), "{error}");
    let error = TlsConfig::from_pem(cert, key, key).unwrap_err();
    assert!(matches!(error, TlsError::Missing { kind: "certificate", .. }), "{error}");
    let cut = &cert[..cert.len() / 2];
    let error = TlsConfig::from_pem(cut, key, root).unwrap_err();
    assert!(matches!(error, TlsError::NotPem { .. }), "{error}");
    let other = ca.issue("other").unwrap();
    let error = TlsConfig::from_pem(cert, other.key_pem.as_bytes(), root).unwrap_err();
    assert!(matches!(error, TlsError::Certificate { .. }), "{error}");
    let not_der = b"-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
    let error = TlsConfig::from_pem(cert, key, not_der).unwrap_err();
    assert!(matches!(error, TlsError::Ca { .. }), "{error}");

    let error = ClusterCa::from_pem(ca.cert_pem(), &node.key_pem).unwrap_err();
    assert!(matches!(error, TlsError::Certificate { .. }), "{error}");
    ClusterCa::from_pem(ca.cert_pem(), ca.key_pem()).unwrap();

    // A CA that the parser would skip without an error.
    for bundle in [
        format!("{}{}", other_ca.cert_pem().trim_end(), ca.cert_pem()),
        format!("{}  {}", other_ca.cert_pem(), ca.cert_pem()),
        format!("{}\u{feff}{}", ca.cert_pem(), other_ca.cert_pem()),
    ] {
        let error = TlsConfig::from_pem(cert, key, bundle.as_bytes()).unwrap_err();
        assert!(matches!(error, TlsError::Unread { begun: 2, read: 1, .. }), "{error}");
    }
    let encrypted = node.key_pem.replace("PRIVATE KEY", "ENCRYPTED PRIVATE KEY");
    let error = TlsConfig::from_pem(cert, encrypted.as_bytes(), root).unwrap_err();
    assert!(matches!(error, TlsError::EncryptedKey { .. }), "{error}");

    // The error names the file and describes the problem.
    let dir = std::env::temp_dir().join(format!("memberlist-tls-{}", std::process::id()));
    std::fs::create_dir_all(&dir).unwrap();
    let file = |name: &str, text: &[u8]| {
        std::fs::write(dir.join(name), text).unwrap();
        dir.join(name)
    };
    let (cert_file, ca_file) = (file("node.pem", cert), file("ca.pem", root));
    let other_key = file("other.key", other.key_pem.as_bytes());
    let error = TlsConfig::from_pem_files(&cert_file, &other_key, &ca_file).unwrap_err();
    let text = error.to_string();
    assert!(text.contains("node.pem") && text.contains("other.key"), "{text}");
    assert!(text.ends_with("the private key does not belong to the certificate"), "{text}");
    let (key_file, bad) = (file("node.key", key), file("bad.pem", not_der));
    let text = TlsConfig::from_pem_files(&bad, &key_file, &ca_file).unwrap_err().to_string();
    assert!(text.contains("bad.pem") && !text.contains("peer"), "{text}");
    let text = TlsConfig::from_pem_files(&cert_file, &key_file, &bad).unwrap_err().to_string();
    assert!(text.contains("bad.pem") && !text.contains("peer"), "{text}");
    std::fs::remove_dir_all(&dir).unwrap();

    let error = TlsConfig::from_pem_files("/nowhere/a.pem", "b", "c").unwrap_err();
    assert!(error.to_string().contains("/nowhere/a.pem"), "{error}");
}
