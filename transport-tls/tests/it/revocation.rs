//! Revocation lists and dates, with intermediate CAs and with CAs of the same name.

use std::fs;
use std::time::SystemTime;

use memberlist_transport_tls::{ClusterCa, Reload, TlsConfig, TlsFiles};
use rustls::pki_types::CertificateRevocationListDer;
use rustls::pki_types::pem::PemObject;
use webpki::BorrowedCertRevocationList;

use crate::common::{Cert, DAY, Node, accepts, logged};

fn root() -> Cert {
    Cert::root("cluster CA", DAY * 1000)
}

#[test]
fn a_revoked_intermediate_in_the_ca_file_admits_no_node() {
    let root = root();
    let good = root.intermediate("good", 2);
    let bad = root.intermediate("bad", 3);
    let below = bad.intermediate("below", 4);
    let list = root.list(&[3]);
    let ca_file = [&*below.pem, &bad.pem, &good.pem, &root.pem, &list];
    let tls = good.node(5).trusting(&ca_file);
    tls.check().unwrap();
    assert!(accepts(&tls, &[&good.node(3).pem]));
    assert!(!accepts(&tls, &[&bad.node(6).pem, &bad.pem]));
    assert!(!accepts(&tls, &[&bad.node(6).pem]));
    assert!(!accepts(&tls, &[&below.node(6).pem]));
    let error = bad.node(6).trusting(&ca_file).check().unwrap_err().to_string();
    assert!(error.contains("it has been revoked"), "{error}");
}

#[test]
fn lists_apply_to_intermediates_that_only_the_peer_presents() {
    let root = root();
    let good = root.intermediate("issuing", 2);
    let bad = root.intermediate("issuing", 3);
    let other = root.intermediate("issuing", 4);
    let tls = root.node(5).trusting(&[&root.pem, &root.list(&[3]), &good.list(&[7])]);
    assert!(accepts(&tls, &[&good.node(6).pem, &good.pem]));
    assert!(accepts(&tls, &[&other.node(7).pem, &other.pem]));
    assert!(!accepts(&tls, &[&good.node(7).pem, &good.pem]));
    assert!(!accepts(&tls, &[&bad.node(6).pem, &bad.pem]));
}

#[test]
fn a_list_belongs_to_the_key_that_signed_it() {
    let (old, new) = (root(), root());
    let lists = [old.list(&[2]), new.list(&[3])];
    for (lists, has_old, has_new) in
        [(&lists[..], true, true), (&lists[..1], true, false), (&lists[1..], false, true)]
    {
        for own in [&old, &new] {
            let tls = own.node(9).trusting(&[&old.pem, &new.pem, &lists.concat()]);
            tls.check().unwrap();
            assert_eq!(accepts(&tls, &[&old.node(2).pem]), !has_old);
            assert_eq!(accepts(&tls, &[&new.node(3).pem]), !has_new);
            assert!(accepts(&tls, &[&old.node(3).pem]) && accepts(&tls, &[&new.node(2).pem]));
        }
    }
}

#[tokio::test]
async fn the_expiry_is_that_of_the_key_that_signed() {
    let (old, new) = (Cert::root("cluster CA", DAY), root());
    for (own, is_soon) in [(&old, true), (&new, false)] {
        let (_node, reloader) = Node::start(own.node(2).trusting(&[&old.pem, &new.pem]));
        let expiry = reloader.status().unwrap().ca_expires_at.unwrap();
        assert_eq!(expiry <= SystemTime::now() + DAY, is_soon);
        assert_eq!(logged().iter().any(|line| line.contains("the CA of this node")), is_soon);
    }
}

#[tokio::test]
async fn a_list_of_an_unknown_ca_gets_one_warning_for_each_load() {
    let ca = root();
    let own = ca.node(2);
    let (_node, reloader) = Node::start(own.trusting(&[&ca.pem, &ca.list(&[])]));
    assert_eq!(logged(), [""; 0]);
    for unknown in [Cert::root("another CA", DAY), root()] {
        let tls = own.trusting(&[&ca.pem, &ca.list(&[]), &unknown.list(&[2])]);
        assert_eq!(reloader.reload(tls).unwrap(), Reload::Now);
        reloader.log_warnings();
        let lines = logged();
        assert!(matches!(&lines[..], [line] if line.contains("revocation list 2 in")), "{lines:?}");
    }
}

/// To ignore such a list would end its revocations.
#[test]
fn a_damaged_list_of_a_trusted_ca_is_an_error() {
    let ca = root();
    let own = ca.node(2);
    let mut list = ca.signed_list(&[3]).der().to_vec();
    *list.last_mut().unwrap() ^= 1;
    let dir = tempfile::tempdir().unwrap();
    let [pem, ca_file, crl] = ["node", "ca", "crl"].map(|name| dir.path().join(name));
    fs::write(&pem, own.pem + &own.key.serialize_pem()).unwrap();
    fs::write(&ca_file, &ca.pem).unwrap();
    let files = TlsFiles::new(&pem, &pem, ca_file).with_crl(&crl);
    fs::write(&crl, &list).unwrap();
    let error = files.load().unwrap_err().to_string();
    assert!(error.contains("no valid signature"), "{error}");

    // The first integer is the version.
    let mut version_1 = list.clone();
    let version = list.windows(3).position(|bytes| bytes == [2, 1, 1]).unwrap();
    version_1[version + 2] = 0;
    fs::write(&crl, version_1).unwrap();
    let error = files.load().unwrap_err().to_string();
    assert!(error.contains("X.509 v2 CRL"), "{error}");

    for len in 0..list.len() {
        fs::write(&crl, &list[..len]).unwrap();
        files.load().unwrap_err();
    }
}

/// The list doesn't identify the CA's key, and only its signature could show that it is foreign.
#[test]
fn a_list_with_an_unsupported_signature_algorithm_is_an_error() {
    const ECDSA_WITH_SHA_2: [u8; 7] = [0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3];
    let ca = root();
    let own = ca.node(2);
    let dir = tempfile::tempdir().unwrap();
    let [pem, ca_file, crl] = ["node", "ca", "crl"].map(|name| dir.path().join(name));
    fs::write(&pem, own.pem + &own.key.serialize_pem()).unwrap();
    fs::write(&ca_file, &ca.pem).unwrap();
    let files = TlsFiles::new(&pem, &pem, ca_file).with_crl(&crl);
    let mut list = root().signed_list(&[3]).der().to_vec();
    fs::write(&crl, &list).unwrap();
    files.load().unwrap();

    // The identifier's last byte selects the hash, and 1 is SHA-224.
    for at in 7..list.len() {
        if list[at - 7..at] == ECDSA_WITH_SHA_2 {
            list[at] = 1;
        }
    }
    fs::write(&crl, &list).unwrap();
    let error = files.load().unwrap_err().to_string();
    assert!(error.contains("no valid signature"), "{error}");
}

#[test]
fn a_path_to_an_expired_ca_does_not_evade_a_revocation() {
    let current = root();
    let old = Cert::root("old CA", DAY);
    let expired = old.reissued(&old, SystemTime::now() - DAY);
    let revoked = current.intermediate("issuing", 3);
    let cross_signed = revoked.changed(&old, |_| {});
    let peer = revoked.node(4);

    for (old_pem, is_accepted) in [(&old.pem, true), (&expired, false)] {
        let tls = current.node(2).trusting(&[&current.pem, old_pem, &current.list(&[3])]);
        assert_eq!(accepts(&tls, &[&peer.pem, &revoked.pem, &cross_signed]), is_accepted);
    }
}

#[test]
fn a_list_that_was_appended_without_a_line_break_is_an_error() {
    let ca = root();
    let own = ca.node(2);
    let ca_file = ca.pem.trim_end().to_owned() + &ca.list(&[3]);
    let key = own.key.serialize_pem();
    let loaded = TlsConfig::from_pem(own.pem.as_bytes(), key.as_bytes(), ca_file.as_bytes());
    let error = loaded.unwrap_err().to_string();
    assert!(error.contains("does not start at the beginning of a line"), "{error}");
}

#[test]
fn a_ca_that_is_not_valid_yet_admits_no_node() {
    let current = root();
    let next = root();
    let tomorrow = SystemTime::now() + DAY;
    let future = next.changed(&next, |params| params.not_before = tomorrow.into());
    let peer = next.node(3);
    assert!(accepts(&current.node(2).trusting(&[&current.pem, &next.pem]), &[&peer.pem]));
    assert!(!accepts(&current.node(2).trusting(&[&current.pem, &future]), &[&peer.pem]));
}

#[test]
fn a_new_list_keeps_earlier_entries_and_has_a_higher_number() {
    let root = root();
    let ca = ClusterCa::from_pem(&root.pem, &root.key.serialize_pem()).unwrap();
    // The second serial number needs a leading zero.
    let nodes = [2, 0x80, 4, 5].map(|serial| root.node(serial).pem);
    let earlier = root.signed_list(&[2]);
    let chain = format!("\u{feff}{}{}", nodes[1], root.pem);
    let first = ca.revoke(&[chain.as_bytes()], &[earlier.der()]).unwrap();
    let again = [&nodes[1], &nodes[2]].map(String::as_bytes);
    let second = ca.revoke(&again, &[first.as_bytes(), earlier.der()]).unwrap();
    let tls = root.node(9).trusting(&[&root.pem, &second]);
    assert_eq!(nodes.each_ref().map(|node| accepts(&tls, &[node])), [false, false, false, true]);
    let der = CertificateRevocationListDer::from_pem_slice(second.as_bytes()).unwrap();
    assert_eq!(BorrowedCertRevocationList::from_der(&der).unwrap().into_iter().count(), 3);
    // The extension with the number 257. The earliest list has 255.
    let number = [0x55, 0x1d, 20, 4, 4, 2, 2, 1, 1];
    assert!(der.windows(number.len()).any(|bytes| bytes == number));
}

#[test]
fn a_ca_revokes_only_its_own_certificates_and_continues_only_its_own_lists() {
    let (root, other) = (root(), root());
    let ca = ClusterCa::from_pem(&root.pem, &root.key.serialize_pem()).unwrap();
    for certificate in [other.node(2).pem, root.pem.clone(), String::new()] {
        ca.revoke(&[certificate.as_bytes()], &[]).unwrap_err();
    }
    for list in [other.list(&[]), String::new()] {
        ca.revoke(&[root.node(2).pem.as_bytes()], &[list.as_bytes()]).unwrap_err();
    }
}
