//! Watched files. The clock is paused, so the watcher's intervals take no time.

use std::fs;
use std::path::Path;
use std::time::Duration;

use memberlist_transport_tls::{Reload, Reloader, TlsError, TlsFiles, TlsUser};
use tokio::sync::mpsc;

use crate::common::{Cert, DAY, Node, accepts};

struct Reports(mpsc::UnboundedReceiver<Result<Reload, TlsError>>);

impl Reports {
    fn watch(reloader: &Reloader, files: &TlsFiles) -> Self {
        let (sender, reports) = mpsc::unbounded_channel();
        reloader.watch_with(files.clone(), move |result| drop(sender.send(result)));
        Self(reports)
    }

    /// Returns `None` if the watcher reports nothing within a minute.
    async fn next(&mut self) -> Option<Result<Reload, TlsError>> {
        tokio::time::timeout(Duration::from_secs(60), self.0.recv()).await.ok()?
    }
}

fn write_node(dir: &Path, ca: &Cert, serial: u64) {
    let node = ca.node(serial);
    fs::create_dir_all(dir).unwrap();
    fs::write(dir.join("tls.crt"), &node.pem).unwrap();
    fs::write(dir.join("tls.key"), node.key.serialize_pem()).unwrap();
    fs::write(dir.join("ca.crt"), &ca.pem).unwrap();
}

/// A new mode changes neither the length nor the modification time of a file.
#[cfg(target_os = "linux")]
#[test]
fn read_errors_are_retried_and_reported_once() {
    use std::os::unix::fs::PermissionsExt;

    // Root can read any file, so the threads that read give up its rights. The call fails for other
    // users.
    let unprivileged = || _ = rustix::thread::set_thread_uid(rustix::thread::Uid::from_raw(65_534));
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_time().start_paused(true).on_thread_start(unprivileged);
    runtime.build().unwrap().block_on(async {
        let dir = tempfile::tempdir().unwrap();
        let set_mode = |name: &str, mode| {
            fs::set_permissions(dir.path().join(name), fs::Permissions::from_mode(mode)).unwrap();
        };
        let ca = Cert::root("CA", DAY * 1000);
        write_node(dir.path(), &ca, 2);
        for name in [".", "tls.crt", "ca.crt"] {
            set_mode(name, 0o755);
        }
        let files = TlsFiles::in_dir(dir.path());
        let (_node, reloader) = Node::start(files.load().unwrap());
        let mut reports = Reports::watch(&reloader, &files);
        for is_explicit in [false, true] {
            // The length differs, in case the file system's clock has not advanced.
            write_node(dir.path(), &ca, if is_explicit { 3 } else { u64::MAX });
            set_mode("tls.key", 0);
            let result = if is_explicit {
                reloader.reload_files(&files).await
            } else {
                reports.next().await.unwrap()
            };
            assert!(matches!(result, Err(TlsError::Read { .. })), "{result:?}");
            assert!(reports.next().await.is_none());
            assert_eq!(crate::common::logged().len(), 1);
            set_mode("tls.key", 0o644);
            assert_eq!(reports.next().await.expect("no retry").unwrap(), Reload::Now);
            assert_eq!(reloader.status().unwrap().reload_error, None);
            assert!(reports.next().await.is_none());
        }
    });
}

#[tokio::test(start_paused = true)]
async fn the_list_of_a_directory_applies_when_it_appears() {
    let dir = tempfile::tempdir().unwrap();
    let ca = Cert::root("CA", DAY * 1000);
    let files = TlsFiles::in_dir(dir.path());
    assert!(files.load().unwrap_err().to_string().contains("tls.crt"));
    write_node(dir.path(), &ca, 2);
    let files = TlsFiles::in_dir(dir.path());
    let named = files.clone().with_crl(dir.path().join("ca.crl"));
    assert!(matches!(named.load(), Err(TlsError::Read { .. })));
    let (node, reloader) = Node::start(files.load().unwrap());
    let mut reports = Reports::watch(&reloader, &files);
    let admits = || accepts(&node.tls().unwrap(), &[&ca.node(3).pem]);
    assert!(reports.next().await.is_none() && admits());

    let list = format!("\u{feff}{}", ca.list(&[3]).replace('\r', "").replace('\n', "\r\n"));
    fs::write(dir.path().join("ca.crl"), list).unwrap();
    reports.next().await.unwrap().unwrap();
    assert!(!admits());
    fs::write(dir.path().join("ca.crl"), "").unwrap();
    reports.next().await.unwrap().unwrap_err();
    assert!(!admits());

    // Neither an unreadable file nor a missing one ends the revocations, but a new list does.
    fs::remove_file(dir.path().join("ca.crl")).unwrap();
    fs::create_dir(dir.path().join("ca.crl")).unwrap();
    assert!(matches!(reports.next().await, Some(Err(TlsError::Read { .. }))));
    assert!(!admits());
    fs::remove_dir(dir.path().join("ca.crl")).unwrap();
    reports.next().await.unwrap().unwrap();
    assert!(!admits());
    fs::write(dir.path().join("ca.crl"), ca.list(&[])).unwrap();
    reports.next().await.unwrap().unwrap();
    assert!(admits());
    assert_eq!(reloader.status().unwrap().reload_error, None);
}

#[tokio::test(start_paused = true)]
async fn a_deleted_list_stays_in_force_and_is_reported_until_its_ca_is_removed() {
    let dir = tempfile::tempdir().unwrap();
    let (old, new) = (Cert::root("old", DAY * 1000), Cert::root("new", DAY * 1000));
    let intermediate = old.intermediate("only peers present it", 4);
    write_node(dir.path(), &old, 2);
    fs::write(dir.path().join("ca.crl"), old.list(&[3]) + &intermediate.list(&[5])).unwrap();
    let files = TlsFiles::in_dir(dir.path());
    let (node, reloader) = Node::start(files.load().unwrap());
    let admits = |chain: &[&str]| accepts(&node.tls().unwrap(), chain);
    let error = || reloader.status().unwrap().reload_error;

    fs::remove_file(dir.path().join("ca.crl")).unwrap();
    crate::common::logged();
    reloader.reload_files(&files).await.unwrap();
    assert!(error().unwrap().contains("ca.crl is missing"));
    assert_eq!(crate::common::logged(), [error().unwrap()]);

    // A new certificate and a second CA still load.
    write_node(dir.path(), &new, 2);
    fs::write(dir.path().join("ca.crt"), [&*old.pem, &new.pem].concat()).unwrap();
    reloader.reload_files(&files).await.unwrap();
    assert!(admits(&[&new.node(3).pem]) && admits(&[&old.node(6).pem]));
    assert!(!admits(&[&old.node(3).pem]));
    assert!(!admits(&[&intermediate.node(5).pem, &intermediate.pem]));
    assert!(error().is_some());

    fs::write(dir.path().join("ca.crt"), &new.pem).unwrap();
    reloader.reload_files(&files).await.unwrap();
    assert_eq!(error(), None);
}

#[tokio::test(start_paused = true)]
async fn a_list_can_be_deleted_after_its_ca() {
    let dir = tempfile::tempdir().unwrap();
    let (old, new) = (Cert::root("old", DAY * 1000), Cert::root("new", DAY * 1000));
    write_node(dir.path(), &old, 2);
    fs::write(dir.path().join("ca.crl"), old.list(&[3])).unwrap();
    let files = TlsFiles::in_dir(dir.path());
    let (_node, reloader) = Node::start(files.load().unwrap());

    write_node(dir.path(), &new, 2);
    reloader.reload_files(&files).await.unwrap();
    fs::remove_file(dir.path().join("ca.crl")).unwrap();
    reloader.reload_files(&files).await.unwrap();
    assert_eq!(reloader.status().unwrap().reload_error, None);
}

#[tokio::test(start_paused = true)]
async fn a_list_in_the_ca_file_ends_with_its_removal_from_that_file() {
    let dir = tempfile::tempdir().unwrap();
    let ca = Cert::root("CA", DAY * 1000);
    write_node(dir.path(), &ca, 2);
    fs::write(dir.path().join("ca.crt"), ca.pem.clone() + &ca.list(&[3])).unwrap();
    let files = TlsFiles::in_dir(dir.path());
    let (node, reloader) = Node::start(files.load().unwrap());

    write_node(dir.path(), &ca, 2);
    reloader.reload_files(&files).await.unwrap();
    assert!(accepts(&node.tls().unwrap(), &[&ca.node(3).pem]));
    assert_eq!(reloader.status().unwrap().reload_error, None);
}

#[tokio::test(start_paused = true)]
async fn files_of_another_ca_apply_once_no_peer_is_connected() {
    let dir = tempfile::tempdir().unwrap();
    write_node(dir.path(), &Cert::root("old", DAY * 1000), 2);
    let files = TlsFiles::in_dir(dir.path());
    let (node, reloader) = Node::start(files.load().unwrap());
    let mut reports = Reports::watch(&reloader, &files);

    write_node(dir.path(), &Cert::root("another CA", DAY * 1000), 2);
    assert!(matches!(reports.next().await, Some(Err(TlsError::WouldCutOff { .. }))));
    assert!(reports.next().await.is_none());
    node.peers.lock().unwrap().clear();
    assert_eq!(reports.next().await.expect("no retry").unwrap(), Reload::Now);
}

/// Kubernetes writes a new directory, and replaces the link `..data`.
#[cfg(unix)]
#[tokio::test(start_paused = true)]
async fn a_directory_is_reloaded_when_its_link_is_replaced() {
    use std::os::unix::fs::symlink;

    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    let ca = Cert::root("CA", DAY * 1000);
    write_node(&path("..1"), &ca, 2);
    write_node(&path("..2"), &ca, 3);
    symlink("..1", path("..data")).unwrap();
    for name in ["tls.crt", "tls.key", "ca.crt"] {
        symlink(format!("..data/{name}"), path(name)).unwrap();
    }
    let files = TlsFiles::in_dir(dir.path());
    let (node, reloader) = Node::start(files.load().unwrap());
    let mut reports = Reports::watch(&reloader, &files);
    let secret = || node.tls().unwrap().persistent_secret(([127, 0, 0, 1], 1).into());
    let before = secret();
    symlink("..2", path("..new")).unwrap();
    fs::rename(path("..new"), path("..data")).unwrap();
    assert_eq!(reports.next().await.unwrap().unwrap(), Reload::Now);
    assert_ne!(secret(), before);
}

#[tokio::test(start_paused = true)]
async fn the_status_reports_a_panic_of_the_watcher() {
    let dir = tempfile::tempdir().unwrap();
    let ca = Cert::root("CA", DAY * 1000);
    write_node(dir.path(), &ca, 1);
    let files = TlsFiles::in_dir(dir.path());
    let (_node, reloader) = Node::start(files.load().unwrap());
    reloader.watch_with(files, |_| panic!("on purpose"));

    fs::write(dir.path().join("tls.crt"), "broken").unwrap();
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(reloader.status().unwrap().panicked_task, Some("certificate reloading"));
}
