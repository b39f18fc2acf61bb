//! Log lines about keys and their rotation.

use super::*;

#[tokio::test(start_paused = true)]
async fn a_node_warns_if_it_takes_a_private_keyring() {
    let (log, _guard) = record_log();
    let cluster = Cluster::in_memory(1);
    let shared = Encryption::new(keyring(&[1]));
    let mut nodes = Vec::new();
    for (number, (label, warnings)) in
        [("blue", 0), ("blue", 0), ("red", 1)].into_iter().enumerate()
    {
        let mut builder = builder(number);
        builder.config().label = label.into();
        builder.config().encryption = Some(shared.clone());
        nodes.push(cluster.start(builder).await);

        let lines = log.take(Level::WARN);
        assert_eq!(lines.len(), warnings, "{lines:?}");
        assert!(lines.iter().all(|line| line.message.contains("clones no longer change")));
    }
}

#[tokio::test(start_paused = true)]
async fn a_schedule_logs_the_new_key_and_the_members_that_it_locks_out() {
    let (log, _guard) = record_log();
    let scheduled = |config: &mut Config| {
        config.encryption.as_mut().unwrap().rotate_every = Some(Duration::from_secs(120));
        config.protocol.reconnect_timeout = Duration::from_secs(180);
    };
    let mut cluster = Cluster::in_memory(1).with_keyring_files(scheduled).with_members(4).await;
    let first = cluster.primary(0);
    cluster.crash(2).await;
    cluster.stop(3).await;
    cluster.until("the first key is removed", 300, || !cluster.held(0).contains(&first)).await;
    tokio::time::sleep(Duration::from_secs(1)).await;

    let lines = log.take(Level::INFO);
    let has_line = |message: &str, field: String| {
        lines.iter().any(|line| line.message.contains(message) && line.fields.contains(&field))
    };
    assert!(has_line("has locked out", "members=n002, n003".to_owned()), "{lines:#?}");
    assert!(
        has_line("primary key has changed", format!("key={}", cluster.primary(0))),
        "{lines:#?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_schedule_logs_a_lockout_only_if_a_member_is_absent() {
    let scheduled = |config: &mut Config| {
        config.encryption.as_mut().unwrap().rotate_every = Some(Duration::from_secs(60));
    };
    // A member that has left needs no action, so its lockout is not a warning.
    for (has_left, expected) in [(false, &[][..]), (true, &[Level::INFO])] {
        let (log, _guard) = record_log();
        let mut cluster = Cluster::in_memory(1).with_keyring_files(scheduled).with_members(3).await;
        let first = cluster.primary(0);
        if has_left {
            cluster.stop(2).await;
        }
        cluster.until("the first key is removed", 150, || !cluster.held(0).contains(&first)).await;
        tokio::time::sleep(Duration::from_secs(1)).await;

        let mut lines = log.take(Level::INFO);
        lines.retain(|line| line.message.contains("has locked out"));
        assert_eq!(Vec::from_iter(lines.iter().map(|line| line.level)), expected, "{lines:#?}");
    }
}

/// Starts three members with join key 1 and one seed, and rotates.
async fn rotated_cluster() -> Cluster {
    let configure = |config: &mut Config| {
        config.encryption = Some(Encryption::from_join_key(key(1)));
        config.seeds.truncate(1);
    };
    let cluster = Cluster::in_memory(1).with_keyring_files(configure).with_members(3).await;
    cluster.keys(0).rotate().await.unwrap();
    cluster
}

#[tokio::test(start_paused = true)]
async fn restarts_after_a_rotation_cause_no_warning() {
    let (log, _guard) = record_log();
    let mut cluster = rotated_cluster().await;
    for member in 0..3 {
        cluster.stop(member).await;
        cluster.start_member(member).await;
        cluster.until_whole().await;
        tokio::time::sleep(Duration::from_secs(20)).await;
    }
    let lines = log.take(Level::WARN);
    assert!(lines.is_empty(), "{lines:#?}");
}

#[tokio::test(start_paused = true)]
async fn the_first_step_to_encryption_causes_no_warning() {
    let (log, _guard) = record_log();
    let cluster = Cluster::in_memory(1);
    let _without_keys = cluster.numbered(1).await;

    let mut encryption = Encryption::new(keyring(&[1]));
    encryption.encrypt_outgoing = false;
    encryption.verify_incoming = false;
    let mut config = Config::lan("n1");
    config.encryption = Some(encryption);
    let _with_key = cluster.start_and_join(1, Builder::new(config)).await;
    tokio::time::sleep(Duration::from_secs(100)).await;

    let lines = log.take(Level::WARN);
    assert!(lines.is_empty(), "{lines:#?}");
}

/// At some moments, the member returns during the reload, and the history of its peer removes the
/// old key first.
#[tokio::test(start_paused = true)]
async fn a_copied_keyring_file_that_ends_a_lockout_is_not_reported_as_failed() {
    let (log, _guard) = record_log();
    for seconds in 0..8 {
        let mut cluster = Cluster::in_memory(1).with_keyring_files(|_| {}).with_members(2).await;
        cluster.stop(1).await;
        cluster.keys(0).with_grace(Duration::ZERO).rotate().await.unwrap();
        cluster.start_member(1).await;
        tokio::time::sleep(Duration::from_secs(seconds)).await;

        std::fs::copy(cluster.keyring_file(0), cluster.keyring_file(1)).unwrap();
        cluster.until_whole().await;
        tokio::time::sleep(Duration::from_secs(5)).await;

        assert_eq!(cluster.held(1), cluster.held(0));
        let lines = log.take(Level::WARN);
        assert!(lines.iter().all(|line| !line.message.contains("not in effect")), "{lines:#?}");
    }
}

#[tokio::test(start_paused = true)]
async fn one_join_with_a_wrong_key_is_reported_while_other_hosts_get_the_key() {
    let (log, _guard) = record_log();
    let mut cluster = rotated_cluster().await;
    let mut config = Config::lan("wrong");
    config.encryption = Some(Encryption::from_join_key(key(2)));
    let wrong = cluster.start_at(addr(9), Builder::new(config)).await;
    wrong.join(addr(0)).await.unwrap_err();
    assert!(!wrong.health().await.unwrap().is_healthy());

    cluster.start_member(3).await;
    tokio::time::sleep(Duration::from_secs(6)).await;
    let lines = log.take(Level::WARN);
    assert_eq!(lines.len(), 1, "{lines:#?}");
    assert!(lines[0].message.starts_with("rejected a stream: no key"), "{lines:#?}");
    assert_eq!(lines[0].fields, [format!("from={}", addr(9))]);
}

#[tokio::test(start_paused = true)]
async fn refused_packets_are_reported_only_if_they_last_and_their_member_has_not_left() {
    memberlist::transport::conformance::pace_paused_clock();
    let (log, _guard) = record_log();
    let cluster = Cluster::new(Setup::Tcp);
    let unused = cluster.unused_addr().await;
    let nodes = lan_cluster(&cluster, 2).await;
    nodes[1].leave(Duration::from_secs(30)).await.unwrap();
    until_state(&[&nodes[0]], "n1", NodeState::Left).await;
    nodes[1].shutdown().await;

    let began = tokio::time::Instant::now();
    let warning = loop {
        assert!(began.elapsed() < Duration::from_secs(60), "no warning");
        for to in [nodes[1].addr(), unused] {
            nodes[0].send_to(to, "hello").await.unwrap();
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
        if let Some(line) = log.take(Level::WARN).pop() {
            break line;
        }
    };
    assert!(began.elapsed() > Duration::from_secs(5), "{warning:?}");
    assert!(warning.fields.contains(&format!("to={unused}")), "{warning:?}");
}

/// Returns whether any member has this key.
fn is_held(cluster: &Cluster, key: Fingerprint) -> bool {
    cluster.members.keys().any(|i| cluster.held(*i).contains(&key))
}

/// Replaces a member every 2 s until the condition holds, which it must within a minute after this
/// time.
async fn replace_members_until(
    cluster: &mut Cluster,
    due: Instant,
    holds: impl Fn(&Cluster) -> bool,
) {
    while !holds(cluster) {
        let oldest = *cluster.members.keys().nth(2).unwrap();
        let newest = *cluster.members.keys().last().unwrap();
        cluster.replace(oldest, newest + 1).await;
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert!(due.elapsed() <= Duration::from_secs(60), "a step is late");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "takes minutes: .ci/full keys"]
async fn three_hundred_members_rotate_on_time_under_turnover_without_a_warning() {
    let configure = |config: &mut Config| {
        let mut encryption = Encryption::from_join_key(key(1));
        encryption.rotate_every = Some(Duration::from_secs(90));
        encryption.grace_period = Some(Duration::from_secs(20));
        config.encryption = Some(encryption);
        config.protocol = memberlist::protocol::Config::wan();
    };
    let log = Log::default();
    let subscriber = tracing_subscriber::registry().with(LevelFilter::WARN).with(log.clone());
    let _guard = tracing::subscriber::set_default(subscriber);

    let cluster = Cluster::in_memory(1).with_keyring_files(configure);
    let link = LinkConfig { delay: Duration::from_millis(75), ..LinkConfig::default() };
    cluster.network().set_default_link(link);
    let mut cluster = cluster.with_members(300).await;
    let has_traffic_key = || cluster.primary(0) != key(1).fingerprint();
    cluster.until("the join key is replaced", 90, has_traffic_key).await;

    let next_due = |it: &Cluster| Instant::now() + it.keys(0).status().next_step_in.unwrap();
    for _ in 0..3 {
        let old = cluster.primary(0);
        let due = next_due(&cluster);
        let is_replaced = |it: &Cluster| it.members.keys().all(|i| it.primary(*i) != old);
        replace_members_until(&mut cluster, due, is_replaced).await;

        let due = Instant::now() + Duration::from_secs(20);
        replace_members_until(&mut cluster, due, |it| !is_held(it, old)).await;
    }
    let warnings = log.take(Level::WARN);
    assert!(warnings.is_empty(), "{warnings:#?}");
}

#[tokio::test]
async fn a_node_with_keys_logs_that_it_still_uses_plaintext() {
    for (setup, encrypt_outgoing, verify_incoming, is_logged) in [
        (Setup::Memory, false, false, true),
        (Setup::Memory, true, false, true),
        (Setup::Memory, true, true, false),
        (Setup::TcpWithTls, false, false, false),
    ] {
        let (log, _guard) = record_log();
        let mut encryption = Encryption::new(keyring(&[1]));
        encryption.encrypt_outgoing = encrypt_outgoing;
        encryption.verify_incoming = verify_incoming;
        let mut config = Config::lan("a");
        config.encryption = Some(encryption);
        Cluster::new(setup).start(Builder::new(config)).await;

        let lines = log.take(Level::INFO);
        let notice = lines.iter().find(|line| line.message.contains("plaintext"));
        assert_eq!(notice.map(|line| line.level), is_logged.then_some(Level::INFO), "{lines:#?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_key_of_32_hexadecimal_digits_causes_a_warning_that_omits_it() {
    let (log, _guard) = record_log();
    let cluster = Cluster::in_memory(1);
    let texts = ["a", "b", "c"].map(|digit| format!("0123456789abcdef0123456789abcde{digit}"));
    let [first, installed, join_key] = texts.map(|text| SecretKey::from_base64(&text).unwrap());
    let expected =
        [&first, &installed, &join_key].map(|it| vec![format!("key={}", it.fingerprint())]);

    let mut config = Config::lan("a");
    config.encryption = Some(Encryption::new(Keyring::with_keys(first, [key(1)]).unwrap()));
    let node = cluster.start(Builder::new(config)).await;
    let keys = node.keys().unwrap();
    keys.install_here(installed).await.unwrap();
    keys.set_join_keys(join_key, [key(2)]).unwrap();

    let mut lines = log.take(Level::WARN);
    lines.retain(|line| line.message.contains("hexadecimal"));
    assert_eq!(Vec::from_iter(lines.into_iter().map(|line| line.fields)), expected);
}
