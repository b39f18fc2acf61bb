//! Certificates that a node must not use as its own.

use std::fs;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use memberlist_transport_tls::{Reload, TlsConfig, TlsError, TlsFiles, alerts};
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tokio::time::sleep;

use crate::common::{Cert, DAY, Node};

fn valid_tomorrow(ca: &Cert, serial: u64) -> Cert {
    let mut node = ca.node(serial);
    node.pem = node.changed(ca, |params| params.not_before = (SystemTime::now() + DAY).into());
    node
}

#[test]
fn a_ca_certificate_cannot_be_loaded_as_a_node_certificate() {
    let ca = Cert::root("CA", DAY);
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, ca.pem.clone() + &ca.key.serialize_pem()).unwrap();
    let der = CertificateDer::from_pem_slice(ca.pem.as_bytes()).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(der.clone()).unwrap();

    for loaded in [
        TlsFiles::new(file.path(), file.path(), file.path()).load(),
        TlsConfig::from_der(vec![der], ca.key.serialize_der().try_into().unwrap(), roots),
    ] {
        assert!(matches!(loaded, Err(TlsError::Unsupported { .. })), "{loaded:?}");
    }
}

#[test]
fn files_in_other_formats_come_with_advice() {
    let archive = [0x30, 3, 2, 1, 3];
    let archive_of_unknown_length = [0x30, 0x80, 2, 1, 3];
    for (bytes, advice) in [
        (&b"\xFF\xFE-\0"[..], "save it as UTF-8"),
        (b"\xFE\xFF\0-", "save it as UTF-8"),
        (&archive, "openssl pkcs12"),
        (&archive_of_unknown_length, "openssl pkcs12"),
    ] {
        let error = TlsConfig::from_pem(bytes, bytes, bytes).unwrap_err().to_string();
        assert!(error.contains(advice), "{bytes:?}: {error}");
    }
}

#[test]
fn a_node_certificate_needs_both_key_usages() {
    let ca = Cert::root("CA", DAY);
    for usages in [vec![ServerAuth], vec![ClientAuth], vec![ServerAuth, ClientAuth]] {
        let node = ca.node(2);
        let pem = node.changed(&ca, |params| params.extended_key_usages.clone_from(&usages));
        let key = node.key.serialize_pem();
        let loaded = TlsConfig::from_pem(pem.as_bytes(), key.as_bytes(), ca.pem.as_bytes());
        let checked = loaded.and_then(|tls| tls.check());
        assert_eq!(checked.is_ok(), usages.len() == 2, "{usages:?}: {checked:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_future_certificate_is_scheduled_only_if_it_will_be_valid() {
    let ca = Cert::root("CA", DAY * 1000);
    let ca_file = [&*ca.pem, &ca.list(&[4])];
    let (_node, reloader) = Node::start(ca.node(2).trusting(&ca_file));

    let scheduled = reloader.reload(valid_tomorrow(&ca, 3).trusting(&ca_file));
    assert!(matches!(scheduled, Ok(Reload::At(_))), "{scheduled:?}");
    let error = reloader.reload(valid_tomorrow(&ca, 4).trusting(&ca_file)).unwrap_err();
    assert!(error.to_string().contains("it has been revoked"), "{error}");
}

/// The scheduled config would otherwise undo the later one's revocations.
#[tokio::test(start_paused = true)]
async fn a_later_reload_discards_a_scheduled_one() {
    let ca = Cert::root("CA", DAY * 1000);
    let (_node, reloader) = Node::start(ca.node(2).trusting(&[&ca.pem]));
    let future = valid_tomorrow(&ca, 3).trusting(&[&ca.pem]);
    let scheduled = Arc::downgrade(future.server());

    reloader.reload(future).unwrap();
    sleep(Duration::from_secs(60)).await;
    assert!(scheduled.upgrade().is_some());

    reloader.reload(ca.node(2).trusting(&[&ca.pem, &ca.list(&[5])])).unwrap();
    sleep(Duration::from_secs(60)).await;
    assert!(scheduled.upgrade().is_none());
}

#[tokio::test]
async fn only_the_latest_rejections_are_kept() {
    let ca = Cert::root("CA", DAY * 1000);
    let (_node, reloader) = Node::start(ca.node(2).trusting(&[&ca.pem]));
    let untrusted_ca = alerts::describe_received(48).unwrap();
    for host in 0..100 {
        reloader.note_failure([10, 0, 0, host].into(), &untrusted_ca);
    }

    let rejections = reloader.status().unwrap().rejections;
    let hosts: Vec<_> = rejections.iter().map(|(ip, _)| ip.to_string()).collect();
    assert_eq!(hosts, Vec::from_iter((84..100).map(|host| format!("10.0.0.{host}"))));
}
