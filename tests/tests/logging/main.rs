//! The log of nodes. A quiet cluster writes nothing above `debug`, and peers cannot flood the log.

mod decisions;
mod keys;
mod rate_limits;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use memberlist::memory::LinkConfig;
use memberlist::security::{Fingerprint, Keyring, SecretKey};
use memberlist::{Builder, Bytes, Config, Delegate, Encryption, NodeState};
use memberlist_tests::cluster::{addr, builder, until_state};
use memberlist_tests::keys::{key, keyring};
use memberlist_tests::wait::until_pinged;
use memberlist_tests::{Cluster, Setup, TestNode, agree, quick};
use tokio::time::Instant;
use tracing::field::{Field, Visit};
use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id};
use tracing::{Event, Instrument, Level, Subscriber, info_span};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::registry::LookupSpan;

/// One line of the log.
#[derive(Clone, Debug)]
struct Line {
    level: Level,
    target: &'static str,
    message: String,
    /// Each as `name=value`.
    fields: Vec<String>,
    /// The spans around it, outermost first.
    spans: Vec<&'static str>,
}

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        match field.name() {
            "message" => self.message = format!("{value:?}"),
            name => self.fields.push(format!("{name}={value:?}")),
        }
    }
}

/// Stores all lines.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<Line>>>);

impl Log {
    /// The lines of this level or above it since the last call.
    fn take(&self, level: Level) -> Vec<Line> {
        let lines = std::mem::take(&mut *self.0.lock().unwrap());
        lines.into_iter().filter(|line| line.level <= level).collect()
    }
}

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for Log {
    fn on_event(&self, event: &Event<'_>, context: Context<'_, S>) {
        let scope = context.event_scope(event).into_iter().flat_map(|scope| scope.from_root());
        let mut line = Line {
            level: *event.metadata().level(),
            target: event.metadata().target(),
            message: String::new(),
            fields: Vec::new(),
            spans: scope.map(|span| span.name()).collect(),
        };
        event.record(&mut line);
        self.0.lock().unwrap().push(line);
    }
}

/// Records the log of this thread until the guard is dropped.
fn record_log() -> (Log, tracing::subscriber::DefaultGuard) {
    let log = Log::default();
    let subscriber = tracing_subscriber::registry().with(log.clone());
    (log, tracing::subscriber::set_default(subscriber))
}

#[tokio::test]
async fn log_lines_have_the_span_of_their_node_with_every_filter() {
    for filter in [LevelFilter::DEBUG, LevelFilter::INFO, LevelFilter::WARN] {
        let log = Log::default();
        let subscriber = tracing_subscriber::registry().with(log.clone().with_filter(filter));
        let _guard = tracing::subscriber::set_default(subscriber);
        let cluster = Cluster::new(Setup::Memory);
        let mut nodes = Vec::new();
        for label in ["blue", "red"] {
            let mut config = Config::lan(label);
            config.label = label.into();
            nodes.push(cluster.start(Builder::new(config)).await);
        }
        nodes[0].join([nodes[1].addr().to_string()]).await.unwrap_err();
        let lines = log.take(Level::WARN);
        assert!(lines.iter().any(|line| line.message.contains("rejected")), "{filter}: {lines:?}");
        for line in lines {
            assert_eq!(line.spans.first(), Some(&"memberlist"), "{filter}: {line:?}");
        }
    }
}

/// Tracks the open spans by name, and which spans follow from which.
#[derive(Clone, Default)]
struct Spans {
    open: Arc<Mutex<BTreeMap<u64, &'static str>>>,
    follows: Arc<Mutex<BTreeSet<(&'static str, &'static str)>>>,
}

impl<S: Subscriber> Layer<S> for Spans {
    fn on_new_span(&self, span: &Attributes<'_>, id: &Id, _: Context<'_, S>) {
        self.open.lock().unwrap().insert(id.into_u64(), span.metadata().name());
    }

    fn on_follows_from(&self, id: &Id, cause: &Id, _: Context<'_, S>) {
        let open = self.open.lock().unwrap();
        self.follows.lock().unwrap().insert((open[&id.into_u64()], open[&cause.into_u64()]));
    }

    fn on_close(&self, id: Id, _: Context<'_, S>) {
        self.open.lock().unwrap().remove(&id.into_u64());
    }
}

/// An exporter only sends a span once it has closed.
#[tokio::test]
async fn a_running_node_keeps_no_span_of_its_caller_open() {
    let setups = [Setup::Net, Setup::Tcp, Setup::QuicWithKeys];
    for (setup, library_level) in
        setups.into_iter().flat_map(|it| [(it, LevelFilter::INFO), (it, LevelFilter::OFF)])
    {
        let spans = Spans::default();
        let filter = Targets::new().with_default(library_level).with_target("app", Level::INFO);
        let subscriber = tracing_subscriber::registry().with(spans.clone()).with(filter);
        let _guard = tracing::subscriber::set_default(subscriber);

        let cluster = Cluster::new(setup);
        let seed = cluster.node("seed").await;
        let starting = async { cluster.start(Builder::new(quick("a")).delegate(Idle)).await };
        let starting = starting.instrument(info_span!(target: "app", "app_start"));
        let node = starting.instrument(info_span!(target: "app", "app_main")).await;
        node.join(seed.addr()).instrument(info_span!(target: "app", "app_join")).await.unwrap();
        let sending = node.send_reliable("seed", "hello");
        sending.instrument(info_span!(target: "app", "app_send")).await.unwrap();
        info_span!(target: "app", "app_seeds").in_scope(|| node.set_seeds(seed.addr())).unwrap();

        let open: Vec<_> = spans.open.lock().unwrap().values().copied().collect();
        assert!(!open.iter().any(|name| name.starts_with("app_")), "{setup:?}: {open:?}");
        if library_level == LevelFilter::INFO {
            let follows = spans.follows.lock().unwrap();
            assert!(follows.contains(&("memberlist", "app_start")), "{follows:?}");
            assert!(follows.contains(&("memberlist", "app_seeds")), "{follows:?}");
        }
    }
}

/// Makes the node start the tasks that notify a delegate.
struct Idle;

impl Delegate for Idle {}

async fn lan_cluster(cluster: &Cluster, n: usize) -> Vec<TestNode> {
    let mut nodes = Vec::new();
    for i in 0..n {
        nodes.push(cluster.start(Builder::new(Config::lan(format!("n{i}")))).await);
    }
    for node in &nodes[1..] {
        node.join([nodes[0].addr().to_string()]).await.unwrap();
    }
    agree(&nodes.iter().collect::<Vec<_>>()).await;
    nodes
}

#[tokio::test(start_paused = true)]
async fn a_healthy_cluster_is_silent_for_five_minutes() {
    let (log, _guard) = record_log();
    let cluster = Cluster::new(Setup::Memory);
    let nodes = lan_cluster(&cluster, 20).await;
    let joins = log.take(Level::INFO);
    assert_eq!(joins.len(), 20 * 20, "each node logs each join once");
    for line in &joins {
        assert_eq!((line.level, line.message.as_str()), (Level::INFO, "joined"), "{line:?}");
        assert_eq!(line.spans[0], "memberlist", "{line:?}");
        for field in ["node=", "addr=", "incarnation="] {
            assert!(line.fields.iter().any(|f| f.starts_with(field)), "{line:?}");
        }
    }
    tokio::time::sleep(Duration::from_secs(300)).await;
    let lines = log.take(Level::INFO);
    assert!(lines.is_empty(), "{lines:#?}");

    // Deaths and leaves are logged with their reason.
    nodes[19].shutdown().await;
    let others: Vec<_> = nodes[..19].iter().collect();
    until_state(&others, "n19", NodeState::Dead).await;
    let lines = log.take(Level::INFO);
    assert_eq!(lines.len(), 19, "{lines:#?}");
    assert!(lines.iter().all(|line| line.message.starts_with("declared dead by")), "{lines:#?}");
    nodes[18].leave(Duration::from_secs(30)).await.unwrap();
    until_state(&others, "n18", NodeState::Left).await;
    let lines = log.take(Level::INFO);
    assert_eq!(lines.len(), 19, "{lines:#?}");
    assert!(lines.iter().all(|line| line.message.starts_with("left the cluster")), "{lines:#?}");
}

#[tokio::test]
async fn a_label_that_collides_with_those_of_metrics_is_one_warning() {
    let (log, _guard) = record_log();
    let mut config = Config::lan("a");
    config.metrics = memberlist::metrics::Metrics::labelled([("node", "a"), ("role", "db")]);
    let _node = Cluster::new(Setup::Memory).start(Builder::new(config)).await;

    let fields: Vec<_> = log.take(Level::WARN).into_iter().map(|line| line.fields).collect();
    assert_eq!(fields, [[r#"label="role""#, r#"renamed="node_role""#]]);
}

#[test]
fn an_address_that_only_the_agent_would_use_is_a_warning() {
    let (log, _guard) = record_log();
    let file = serde_json::json!({ "name": "a", "agent": { "bind": "127.0.0.1:0", "json": true } });
    serde_json::from_value::<memberlist::SettingsFile>(file).unwrap();

    let fields: Vec<_> = log.take(Level::WARN).into_iter().map(|line| line.fields).collect();
    assert_eq!(fields, [[r#"flag="bind""#]]);
}

#[test]
fn the_warning_for_a_skipped_flag_names_its_setting() {
    let (log, _guard) = record_log();
    for (flag, setting) in [
        ("rotate_every", "`encryption.rotate_every`"),
        ("bind_name", "`transport.tls.bind_names`"),
        ("verify_incoming", "it belongs in another table"),
    ] {
        let file = serde_json::json!({ "agent": { flag: true } });
        serde_json::from_value::<memberlist::SettingsFile>(file).unwrap();

        let warnings = log.take(Level::WARN);
        assert_eq!(warnings.len(), 1, "{flag}");
        assert!(warnings[0].message.ends_with(setting), "{flag}");
    }
}

#[tokio::test]
async fn a_stream_timeout_that_interrupts_requests_is_reported() {
    let (log, _guard) = record_log();
    for (seconds, warnings) in [(30, 1), (120, 0)] {
        let mut config = memberlist_tests::cluster::localhost();
        config.stream_timeout = Some(Duration::from_secs(seconds));
        memberlist_tests::cluster::start_net(config, Builder::new(Config::lan("a"))).await;

        let mut lines = log.take(Level::WARN);
        lines.retain(|line| line.message.contains("interrupts requests"));
        assert_eq!(lines.len(), warnings, "{seconds} s");
    }
}

/// Returns the warnings about failed joins since the last call.
fn join_warnings(log: &Log) -> Vec<String> {
    let warnings =
        log.take(Level::WARN).into_iter().filter(|line| line.message.contains("could not join"));
    warnings.map(|line| line.fields.concat()).collect()
}

async fn start_with_seeds(cluster: &Cluster, mut config: Config, seeds: &[usize]) -> TestNode {
    config.seeds = seeds.iter().map(|number| addr(*number).to_string()).collect();
    cluster.start_at(addr(0), Builder::new(config)).await
}

#[tokio::test(start_paused = true)]
async fn a_node_that_reaches_only_itself_names_the_silent_seed_until_it_has_joined() {
    for config in [Config::lan("a"), Config::wan("a")] {
        let (log, _guard) = record_log();
        let cluster = Cluster::in_memory(1);
        let _seed = cluster.start_at(addr(1), Builder::new(Config::lan("seed"))).await;
        cluster.network().partition(&[addr(0)], &[addr(1)]);
        let node = start_with_seeds(&cluster, config, &[0, 1]).await;

        tokio::time::sleep(Duration::from_secs(20)).await;
        assert!(join_warnings(&log).is_empty(), "the seed may still start");

        tokio::time::sleep(Duration::from_secs(45)).await;
        let health = node.health().await.unwrap();
        let silent = addr(1).to_string();
        assert!(!health.is_healthy() && health.to_string().contains(&silent), "{health}");
        assert!(join_warnings(&log)[0].contains(&silent));

        cluster.network().heal();
        node.wait_for_members(2, Duration::from_secs(90)).await.unwrap();
        assert_eq!(node.health().await.unwrap().findings, []);
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_its_only_seed_is_healthy() {
    let (log, _guard) = record_log();
    let cluster = Cluster::in_memory(1);
    let node = start_with_seeds(&cluster, Config::lan("a"), &[0]).await;

    tokio::time::sleep(Duration::from_secs(300)).await;
    assert_eq!(node.health().await.unwrap().findings, []);
    assert!(log.take(Level::WARN).is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_rejected_joiner_warns_at_once_whatever_its_other_seeds_do() {
    for seeds in [&[1][..], &[0, 1], &[1, 2]] {
        let (log, _guard) = record_log();
        let cluster = Cluster::in_memory(1);
        let mut config = Config::wan("seed");
        config.label = "other".into();
        let _seed = cluster.start_at(addr(1), Builder::new(config)).await;
        cluster.network().partition(&[addr(0)], &[addr(2)]);
        let node = start_with_seeds(&cluster, Config::wan("a"), seeds).await;

        tokio::time::sleep(Duration::from_secs(3)).await;
        assert_eq!(join_warnings(&log).len(), 1, "{seeds:?}");
        assert!(!node.health().await.unwrap().is_healthy());
    }
}

#[tokio::test(start_paused = true)]
async fn a_seed_that_has_left_is_a_finding_at_once_but_a_warning_only_if_the_others_fail_too() {
    let (log, _guard) = record_log();
    let cluster = Cluster::in_memory(1);
    let leaving = cluster.start_at(addr(1), Builder::new(Config::wan("seed"))).await;
    leaving.leave(Duration::from_secs(5)).await.unwrap();
    cluster.network().partition(&[addr(0)], &[addr(2)]);
    let node = start_with_seeds(&cluster, Config::wan("a"), &[1, 2]).await;

    tokio::time::sleep(Duration::from_secs(3)).await;
    let health = node.health().await.unwrap();
    assert!(health.to_string().contains("has left the cluster"), "{health}");
    assert!(join_warnings(&log).is_empty(), "the other seed may still respond");

    node.seed_results().await.unwrap();
    assert_eq!(join_warnings(&log).len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_seed_that_has_left_does_not_hide_another_rejection() {
    let (log, _guard) = record_log();
    let cluster = Cluster::in_memory(1);
    let leaving = cluster.start_at(addr(1), Builder::new(Config::wan("leaving"))).await;
    leaving.leave(Duration::from_secs(5)).await.unwrap();
    let mut config = Config::wan("foreign");
    config.label = "other".into();
    let _foreign = cluster.start_at(addr(2), Builder::new(config)).await;
    // The delay makes the other rejection arrive second.
    let link = LinkConfig { delay: Duration::from_millis(100), ..LinkConfig::default() };
    cluster.network().set_link(addr(2), addr(0), link);
    cluster.network().partition(&[addr(0)], &[addr(3)]);
    let _node = start_with_seeds(&cluster, Config::wan("a"), &[1, 2, 3]).await;

    tokio::time::sleep(Duration::from_secs(3)).await;
    let warnings = join_warnings(&log);
    assert_eq!(warnings.len(), 1);
    assert!(warnings[0].contains(&addr(2).to_string()), "{warnings:?}");
}

/// An application state that the test can replace.
#[derive(Clone, Default)]
struct State(Arc<Mutex<Bytes>>);

impl Delegate for State {
    fn local_state(&self, _: bool) -> Bytes {
        self.0.lock().unwrap().clone()
    }
}

#[tokio::test(start_paused = true)]
async fn an_application_state_above_the_limit_causes_a_warning_and_a_finding() {
    const LIMIT: usize = 20 << 20;

    let (log, _guard) = record_log();
    let cluster = Cluster::in_memory(1);
    let state = State::default();
    let node = cluster.start_and_join(0, builder(0).delegate(state.clone())).await;
    let _other = cluster.start_and_join(1, builder(1)).await;

    *state.0.lock().unwrap() = vec![0; LIMIT + 1].into();
    tokio::time::sleep(Duration::from_secs(120)).await;
    let names_both =
        |text: &str| [LIMIT, LIMIT + 1].iter().all(|it| text.contains(&it.to_string()));
    let warnings = log.take(Level::WARN);
    assert!(warnings.iter().any(|line| names_both(&line.fields.join(" "))), "{warnings:?}");
    let health = node.health().await.unwrap();
    assert!(health.is_healthy(), "{health}");
    assert!(matches!(&health.findings[..], [only] if names_both(&only.to_string())), "{health}");

    *state.0.lock().unwrap() = "small".into();
    tokio::time::sleep(Duration::from_secs(120)).await;
    assert_eq!(node.health().await.unwrap().findings, []);
}

#[tokio::test]
async fn a_connection_can_be_followed_from_its_dial_to_its_close() {
    for setup in [Setup::Quic, Setup::Tcp] {
        let (log, _guard) = record_log();
        let cluster = Cluster::new(setup);
        let nodes = lan_cluster(&cluster, 2).await;
        until_pinged(&nodes[0], "n1").await;
        nodes[0].shutdown().await;

        let lines = log.take(Level::DEBUG);
        for (message, field) in
            [("dialling", "reason="), ("connected", ""), ("accepted", ""), ("closed", "reason=")]
        {
            let line = lines.iter().find(|line| line.message == message).expect(message);
            let fields = line.fields.join(" ");
            assert!(fields.contains("peer=") && fields.contains(field), "{setup:?}: {line:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_delayed_message_only_blames_the_receive_loop_if_it_was_sent() {
    for is_reachable in [true, false] {
        let (log, _guard) = record_log();
        let cluster = Cluster::in_memory(1);
        let mut config = Config::lan("n1");
        config.message_capacity = 1;
        let (receiver, _unread) = Builder::new(config).messages();
        let mut nodes = Vec::new();
        for (number, builder) in [builder(0), receiver, builder(2)].into_iter().enumerate() {
            nodes.push(cluster.start_at(addr(number), builder).await);
            nodes[number].join(addr(0)).await.unwrap();
        }
        nodes[2].send_reliable("n1", "fills the queue").await.unwrap();
        if !is_reachable {
            cluster.network().partition(&[addr(0)], &[addr(1)]);
        }

        let sending = nodes[0].send_reliable("n1", "waits");
        let sent = tokio::time::timeout(Duration::from_secs(25), sending).await;
        assert!(!matches!(sent, Ok(Ok(()))));
        let lines = log.take(Level::WARN);
        let line = lines.iter().find(|line| line.message.contains("a reliable message"));
        let text = &line.unwrap_or_else(|| panic!("{lines:#?}")).message;
        assert_eq!(text.contains("receive loop"), is_reachable, "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_graceful_stop_warns_of_unread_messages() {
    let (log, _guard) = record_log();
    let cluster = Cluster::in_memory(1);
    let sender = cluster.start(Builder::new(Config::lan("sender"))).await;
    let (builder, _unread) = Builder::new(Config::lan("receiver")).messages();
    let receiver = cluster.start(builder).await;
    sender.join(receiver.addr()).await.unwrap();
    sender.send_reliable("receiver", "order").await.unwrap();

    receiver.leave(Duration::from_secs(5)).await.unwrap();
    receiver.shutdown().await;
    let warnings = log.take(Level::WARN);
    assert!(matches!(&warnings[..], [only] if only.fields == ["unread=1"]), "{warnings:?}");
}
