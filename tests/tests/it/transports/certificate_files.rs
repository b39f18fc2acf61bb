//! Watched certificate files: renewals, revocation lists and expiry.

use std::fs;
use std::time::{Duration, SystemTime};

use memberlist::quic::{ClusterCa, Reload, TlsConfig, TlsError, TlsFiles};
use memberlist::{Builder, Finding, NodeState, Transport};
use memberlist_tests::cluster::{join_all, until_state, with_reader};
use memberlist_tests::wait::{MAX_WAIT, until_async, within};
use memberlist_tests::{Cluster, Setup, TestNode, quick, until};
use rcgen::{
    CertificateParams, CertificateRevocationListParams, Issuer, KeyPair, RevokedCertParams,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;

scenarios! {
    certificates: [
        unusable_renewals_are_refused,
        a_lone_node_that_is_its_own_seed_loads_a_new_ca,
        only_the_first_dns_name_counts,
        a_future_certificate_takes_effect_at_its_time,
        a_revoked_member_is_disconnected,
        a_revocation_ends_open_streams,
        metrics_show_expiries_and_a_failed_reload,
    ],
    certificate_health: [
        an_expiry_shows_in_the_status_and_the_health,
        a_panic_of_the_watcher_makes_the_node_unhealthy,
    ],
}

const DAY: Duration = Duration::from_secs(86_400);

fn issuer(ca: &ClusterCa) -> Issuer<'static, KeyPair> {
    Issuer::from_ca_cert_pem(ca.cert_pem(), KeyPair::from_pem(ca.key_pem()).unwrap()).unwrap()
}

/// Returns a list that revokes the certificates of these nodes. A serial number is the name of its
/// node.
fn revoking(ca: &ClusterCa, nodes: &[&str]) -> rcgen::CertificateRevocationList {
    let now = SystemTime::now();
    let entry = |node: &&str| RevokedCertParams {
        serial_number: node.as_bytes().to_vec().into(),
        revocation_time: now.into(),
        reason_code: None,
        invalidity_date: None,
    };
    let list = CertificateRevocationListParams {
        this_update: now.into(),
        next_update: (now + DAY).into(),
        crl_number: 1.into(),
        issuing_distribution_point: None,
        revoked_certs: nodes.iter().map(entry).collect(),
        key_identifier_method: rcgen::KeyIdMethod::Sha256,
    };
    list.signed_by(&issuer(ca)).unwrap()
}

/// The files of one node.
struct Files {
    name: &'static str,
    directory: tempfile::TempDir,
}

impl Files {
    fn new(name: &'static str, ca: &ClusterCa) -> Self {
        let files = Self { name, directory: tempfile::tempdir().unwrap() };
        files.write("ca", ca.cert_pem());
        files.write("crl", revoking(ca, &[]).der());
        files.renew(ca, |_| {});
        files
    }

    fn write(&self, file: &str, content: impl AsRef<[u8]>) {
        fs::write(self.directory.path().join(file), content).unwrap();
    }

    fn renew(&self, ca: &ClusterCa, change: impl FnOnce(&mut CertificateParams)) {
        let mut params = CertificateParams::new([self.name.to_owned()]).unwrap();
        params.serial_number = Some(self.name.as_bytes().to_vec().into());
        change(&mut params);
        let key = KeyPair::generate().unwrap();
        self.write(
            "node",
            params.signed_by(&key, &issuer(ca)).unwrap().pem() + &key.serialize_pem(),
        );
    }

    fn tls(&self) -> TlsFiles {
        let [node, ca, crl] = ["node", "ca", "crl"].map(|file| self.directory.path().join(file));
        TlsFiles::new(&node, &node, ca).with_crl(crl).bind_names(true)
    }

    /// Starts a node that watches the files. Returns it with the results of its reloads.
    async fn start(
        &self,
        cluster: &Cluster,
    ) -> (TestNode, mpsc::UnboundedReceiver<Result<Reload, TlsError>>) {
        let files = self.tls();
        let node = cluster
            .start_with_tls(with_reader(quick(self.name)), files.load().unwrap())
            .await
            .unwrap();
        let (sender, results) = mpsc::unbounded_channel();
        node.transport()
            .inner()
            .reloader()
            .watch_with(files, move |result| drop(sender.send(result)));
        (node, results)
    }
}

async fn a_lone_node_that_is_its_own_seed_loads_a_new_ca(setup: Setup) {
    let cluster = Cluster::new(setup);
    let [old, new] = [(); 2].map(|()| TlsConfig::cluster_ca().unwrap());
    let files = Files::new("a", &old);
    let (a, mut reloads) = files.start(&cluster).await;
    a.join(a.addr()).await.unwrap();

    files.renew(&new, |_| {});
    files.write("ca", new.cert_pem());
    // The watcher may see the first file alone, and reject it.
    while let Err(error) = within("a reload", reloads.recv()).await.unwrap() {
        assert!(!matches!(error, TlsError::WouldCutOff { .. }), "{error}");
    }
}

async fn only_the_first_dns_name_counts(setup: Setup) {
    let ca = TlsConfig::cluster_ca().unwrap();
    let files = Files::new("a", &ca);
    let localhost = rcgen::SanType::DnsName("localhost".try_into().unwrap());
    files.renew(&ca, |it| it.subject_alt_names.insert(0, localhost));

    let tls = files.tls().load().unwrap();
    let started = Cluster::new(setup).start_with_tls(Builder::new(quick("a")), tls).await;
    let error = started.unwrap_err().to_string();
    assert!(error.contains("localhost") && error.contains("first DNS name"), "{error}");
}

async fn unusable_renewals_are_refused(setup: Setup) {
    let cluster = Cluster::new(setup);
    let [ca, other] = [(); 2].map(|()| TlsConfig::cluster_ca().unwrap());
    let files = ["a", "b"].map(|name| Files::new(name, &ca));
    let (a, mut reloads) = files[0].start(&cluster).await;
    let (b, _) = files[1].start(&cluster).await;
    join_all(&[a.clone(), b.clone()]).await;
    let mut assert_refused = async |cause: &str| {
        let error = within("a reload", reloads.recv()).await.unwrap().unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
        let health = a.health().await.unwrap();
        let finding = memberlist::Finding::CertificatesNotReloaded(error.as_str().into());
        assert!(health.findings.contains(&finding) && !health.is_healthy(), "{health}");
        assert_eq!(a.readiness().await, Ok(()));
        assert_eq!(a.transport().certificate_status().unwrap().reload_error, Some(error));
        a.send_reliable("b", "still a member").await.unwrap();
    };
    files[0]
        .renew(&ca, |it| it.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::ServerAuth]);
    assert_refused("clientAuth").await;
    files[0].renew(&other, |_| {});
    assert_refused("its issuer is not in").await;
    files[0].write("ca", other.cert_pem());
    assert_refused("would cut off b").await;
    assert_eq!(
        a.transport().inner().reloader().reload_files(&files[0].tls()).await.unwrap(),
        Reload::Now
    );
    assert_eq!(a.transport().certificate_status().unwrap().reload_error, None);
}

async fn a_future_certificate_takes_effect_at_its_time(setup: Setup) {
    let cluster = Cluster::new(setup);
    let ca = TlsConfig::cluster_ca().unwrap();
    let files = Files::new("a", &ca);
    let (a, _) = files.start(&cluster).await;
    let status = || a.transport().certificate_status().unwrap();
    let first = status();
    let renew = async |delay: Duration| {
        let start = SystemTime::now() + delay;
        files.renew(&ca, |it| {
            it.not_before = start.into();
            it.not_after = (start + DAY).into();
        });
        a.transport().inner().reloader().reload_files(&files.tls()).await.unwrap()
    };
    assert!(matches!(renew(DAY).await, Reload::At(_)));
    assert_eq!(status(), first);
    renew(Duration::from_secs(2)).await;
    until("the certificate is in use", || status().expires_at != first.expires_at).await;
    assert_eq!(status().problem, None);
}

async fn a_revoked_member_is_disconnected(setup: Setup) {
    let cluster = Cluster::new(setup);
    let ca = TlsConfig::cluster_ca().unwrap();
    let files = ["a", "b", "c"].map(|name| Files::new(name, &ca));
    let (a, mut reloads) = files[0].start(&cluster).await;
    let (b, _) = files[1].start(&cluster).await;
    join_all(&[a.clone(), b.clone()]).await;
    // The file `crl` has another list of the same CA.
    files[0].write("ca", ca.cert_pem().to_owned() + &revoking(&ca, &["b"]).pem().unwrap());
    within("a reload", reloads.recv()).await.unwrap().unwrap();
    until_state(&[&a], "b", NodeState::Dead).await;
    let error = a.join(b.addr()).await.unwrap_err().to_string();
    assert!(
        error.contains("this node rejected the peer's certificate: it has been revoked"),
        "{error}"
    );
    b.join(a.addr()).await.unwrap_err();
    until_async("both sides name the revocation", async || {
        let texts = [
            b.health().await.unwrap().to_string(),
            a.explain("b").await.unwrap().unwrap().to_string(),
        ];
        texts.iter().all(|text| text.contains("it has been revoked") && !text.contains("firewall"))
    })
    .await;
    files[2].start(&cluster).await.0.join(a.addr()).await.unwrap();
}

async fn a_revocation_ends_open_streams(setup: Setup) {
    let cluster = Cluster::new(setup);
    let ca = TlsConfig::cluster_ca().unwrap();
    let files = ["a", "b"].map(|name| Files::new(name, &ca));
    let [a, b] = [cluster.transport(), cluster.transport()];
    a.inner().reload(files[0].tls().load().unwrap()).unwrap();
    b.inner().reload(files[1].tls().load().unwrap()).unwrap();
    let mut opened = b.open_stream(&a.advertise_addr().into(), MAX_WAIT).await.unwrap();
    opened.write_all(b"x").await.unwrap();
    opened.flush().await.unwrap();
    let (mut accepted, _) = within("a stream", a.accept_stream()).await.unwrap();
    accepted.read_u8().await.unwrap();
    a.inner().reloader().watch(files[0].tls());
    files[0].write("crl", revoking(&ca, &["b"]).der());
    let error = within("the end of the stream", accepted.read_u8()).await.unwrap_err();
    assert_ne!(error.kind(), std::io::ErrorKind::TimedOut);
}

async fn an_expiry_shows_in_the_status_and_the_health(setup: Setup) {
    let cluster = Cluster::new(setup);
    let ca = TlsConfig::cluster_ca().unwrap();
    let files = Files::new("a", &ca);
    let end = SystemTime::now() + Duration::from_secs(1);
    files.renew(&ca, |it| it.not_after = end.into());
    let (a, _) = files.start(&cluster).await;
    let status = a.transport().certificate_status().unwrap();
    assert!(end.duration_since(status.expires_at.unwrap()).unwrap() < Duration::from_secs(1));
    assert!(status.ca_expires_at.unwrap() > end + DAY * 800);
    until_async("the health names the expiry", async || {
        let findings = a.health().await.unwrap().findings;
        matches!(&findings[..], [Finding::Certificate(text)] if text.ends_with("has expired"))
    })
    .await;
}

/// Without its watcher, the node misses renewals and is cut off once its certificate expires.
async fn a_panic_of_the_watcher_makes_the_node_unhealthy(setup: Setup) {
    let cluster = Cluster::new(setup);
    let ca = TlsConfig::cluster_ca().unwrap();
    let files = Files::new("a", &ca);
    let watched = files.tls();
    let a =
        cluster.start_with_tls(Builder::new(quick("a")), watched.load().unwrap()).await.unwrap();
    a.transport().inner().reloader().watch_with(watched, |_| panic!("on purpose"));
    assert!(a.health().await.unwrap().is_healthy());

    files.renew(&ca, |_| {});
    let has_panicked = || a.transport().certificate_status().unwrap().panicked_task.is_some();
    until("the watcher panics", has_panicked).await;

    let health = a.health().await.unwrap();
    assert_eq!(health.findings, [Finding::TaskPanicked("certificate reloading")]);
    assert!(!health.is_healthy());
}

async fn metrics_show_expiries_and_a_failed_reload(setup: Setup) {
    let ca = TlsConfig::cluster_ca().unwrap();
    let files = Files::new("a", &ca);
    let end = SystemTime::now() + DAY;
    files.renew(&ca, |it| it.not_after = end.into());
    let end = end.duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs() as f64;
    let (config, metrics) = crate::node::metrics::recorded("a");
    let tls = files.tls().load().unwrap();
    let node = Cluster::new(setup).start_with_tls(Builder::new(config), tls).await.unwrap();
    metrics.until("memberlist.tls.expiry", &[("of", "certificate")], |at| at == end).await;
    metrics.until("memberlist.tls.expiry", &[("of", "ca")], |at| at > end).await;
    metrics.until("memberlist.reload.failed", &[("of", "certificates")], |it| it == 0.0).await;
    files.write("node", "broken");
    node.transport().inner().reloader().reload_files(&files.tls()).await.unwrap_err();
    metrics.until("memberlist.reload.failed", &[("of", "certificates")], |it| it == 1.0).await;
}
