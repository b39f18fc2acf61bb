//! Tests the dashboard and the names of metrics with Prometheus' own tool.

use std::fs;
use std::io::Write;
use std::process::{Command, Output, Stdio};

use memberlist::metrics::{CATALOGUE, Metric, MetricKind};
use memberlist_tests::prometheus::Naming;
use serde_json::{Value, json};

use crate::documents::{
    QUIC_CONNECTIONS, dashboard_queries, document_path, panel_query, with_other_names,
};
use crate::names::page;

const MINUTES: usize = 30;

/// Runs `promtool test rules` on a test file with this content.
pub(crate) fn test_rules(test: &Value) {
    let file = tempfile::NamedTempFile::new().unwrap();
    // JSON is YAML.
    fs::write(&file, test.to_string()).unwrap();
    let output = Command::new("promtool").args(["test", "rules"]).arg(file.path()).output();
    succeeds(&output.expect("promtool comes with the package prometheus"));
}

fn succeeds(output: &Output) {
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    assert!(output.status.success(), "{}{}", text(&output.stdout), text(&output.stderr));
}

/// The series of a metric: growing counters, constant gauges.
fn input_series(metric: &Metric, naming: Naming) -> Vec<Value> {
    let value = |label: &str| if label == "state" { "alive" } else { "x" };
    let labels = metric.labels.iter().map(|label| format!("{label}=\"{}\"", value(label)));
    let labels = labels.chain(["node=\"a\"".to_owned(), "cluster=\"blue\"".to_owned()]);
    let labels = labels.collect::<Vec<_>>().join(",");
    let step = if metric.kind == MetricKind::Gauge { 0 } else { 60 };
    let first = match metric.name {
        "memberlist.has_left" => 0,
        "memberlist.members" => 2,
        _ => 1,
    };
    let series = |name: &String| {
        let bounds: &[&str] =
            if name.ends_with("_bucket") { &[",le=\"1\"", ",le=\"+Inf\""] } else { &[""] };
        let one = |bound: &&str| {
            json!({
                "series": format!("{name}{{{labels}{bound}}}"),
                "values": format!("{first}+{step}x{MINUTES}"),
            })
        };
        bounds.iter().map(one).collect::<Vec<_>>()
    };
    naming.series(metric).iter().flat_map(series).collect()
}

/// A query of the dashboard, with all its variables set.
pub(crate) fn with_variables(query: &str) -> String {
    let query = query.replace("$__rate_interval", "5m");
    query.replace("$cluster", ".*").replace("$node", ".*")
}

#[test]
#[ignore = "needs promtool: cargo test --workspace --test prometheus -- --ignored"]
fn every_query_of_the_dashboard_has_data_with_all_names_of_the_metrics() {
    // Both kinds of names occur together after a node was restarted with the other kind.
    for namings in [&Naming::ALL[..1], &Naming::ALL[1..], &Naming::ALL[..]] {
        let series: Vec<Value> = (namings.iter())
            .flat_map(|naming| CATALOGUE.iter().flat_map(|metric| input_series(metric, *naming)))
            .chain([json!({"series": QUIC_CONNECTIONS, "values": format!("1+0x{MINUTES}")})])
            .collect();
        let series: std::collections::BTreeMap<String, Value> =
            series.into_iter().map(|one| (one["series"].to_string(), one)).collect();
        let finds = |query: &String| {
            json!({
                "expr": format!("count({}) > bool 0", with_variables(query)),
                "eval_time": format!("{MINUTES}m"),
                "exp_samples": [{"labels": "{}", "value": 1}],
            })
        };
        let queries: Vec<Value> = dashboard_queries().iter().map(finds).collect();
        assert!(queries.len() > 30, "{queries:?}");
        let test = json!({
            "tests": [{
                "interval": "1m",
                "input_series": series.into_values().collect::<Vec<_>>(),
                "promql_expr_test": queries,
            }],
        });
        test_rules(&test);
    }
}

/// Checks that a query has one sample after 15 minutes, under both names of the metrics.
fn assert_sample(series: &Value, query: &str, labels: &str, value: u32) {
    let renamed: Value = serde_json::from_str(&with_other_names(&series.to_string())).unwrap();
    // Grafana chooses this range for scrapes that are 15 s apart.
    let query = with_variables(&query.replace("$__rate_interval", "1m"));
    let check = json!({
        "expr": query,
        "eval_time": "15m",
        "exp_samples": [{"labels": labels, "value": value}],
    });
    let tests = [series, &renamed].map(
        |series| json!({"interval": "15s", "input_series": series, "promql_expr_test": [check]}),
    );
    test_rules(&json!({"tests": tests}));
}

#[test]
#[ignore = "needs promtool: cargo test --workspace --test prometheus -- --ignored"]
fn the_dashboard_shows_a_stall_during_which_scrapes_fail() {
    let stalls = panel_query("Stalls of the process", "{{node}}");
    for pause_s in [15_usize, 60, 300] {
        let missed_scrapes = "_ ".repeat(pause_s / 15);
        let series = json!([{
            "series": "memberlist_health_stall_sum{node='a'}",
            "values": format!("0+0x20 {missed_scrapes}{pause_s}+0x60"),
        }]);
        let query = format!("round(max_over_time(({stalls})[15m:15s])) >= bool {pause_s}");
        assert_sample(&series, &query, "{node='a'}", 1);
    }
}

#[test]
#[ignore = "needs promtool: cargo test --workspace --test prometheus -- --ignored"]
fn the_dashboard_shows_a_stall_between_distant_points() {
    let stalls = panel_query("Stalls of the process", "{{node}}").replace("$__rate_interval", "1h");
    let series =
        json!([{"series": "memberlist_health_stall_sum{node='a'}", "values": "0+0x4 5+0x60"}]);
    assert_sample(&series, &format!("round({stalls})"), "{node='a'}", 5);
}

#[test]
#[ignore = "needs promtool: cargo test --workspace --test prometheus -- --ignored"]
fn the_dashboard_shows_the_exact_mean_of_round_trips() {
    let series = json!([
        {"series": "memberlist_probe_rtt_sum{node='a'}", "values": "0+1.54x60"},
        {"series": "memberlist_probe_rtt_count{node='a'}", "values": "0+10x60"},
    ]);
    let mean = panel_query("Round trips of probes", "mean");
    assert_sample(&series, &format!("round(1000 * ({mean}))"), "{}", 154);
}

#[test]
#[ignore = "needs promtool: cargo test --workspace --test prometheus -- --ignored"]
fn the_dashboard_names_only_the_nodes_with_a_problem() {
    let keys = "Overdue rotations and broken files";
    for (title, legend, metric) in [
        ("Nodes that cannot join", "{{node}}: {{cause}}", "memberlist_joins_failing"),
        ("Unhealthy nodes", "{{node}}", "memberlist_unhealthy"),
        ("Members without a direct path", "{{node}}", "memberlist_members_indirect"),
        (keys, "{{node}}: rotation overdue", "memberlist_keyring_overdue"),
        (keys, "{{node}}: broken {{of}}", "memberlist_reload_failed"),
    ] {
        let series = json!([
            {"series": format!("{metric}{{node='a'}}"), "values": "0+0x60"},
            {"series": format!("{metric}{{node='b'}}"), "values": "1+0x60"},
        ]);
        assert_sample(&series, &panel_query(title, legend), "{node='b'}", 1);
    }
}

#[test]
#[ignore = "needs promtool: cargo test --workspace --test prometheus -- --ignored"]
fn the_dashboard_shows_one_line_for_a_node_whose_pod_has_restarted() {
    for (title, metric) in [
        ("Alive members, as each node sees them", "memberlist_members{state='alive',"),
        ("Health score", "memberlist_health_score{"),
        ("View not confirmed", "memberlist_view_unconfirmed{"),
    ] {
        let series = json!([
            {"series": format!("{metric}node='a',instance='old'}}"), "values": "1+0x50"},
            {"series": format!("{metric}node='a',instance='new'}}"), "values": "_x51 1+0x9"},
        ]);
        assert_sample(&series, &panel_query(title, "{{node}}"), "{node='a'}", 1);
    }
}

#[test]
#[ignore = "needs promtool: cargo test --workspace --test prometheus -- --ignored"]
fn the_dashboard_ignores_the_queue_of_a_lone_node() {
    let series = json!([
        {"series": "memberlist_members{node='lone',state='alive'}", "values": "1+0x60"},
        {"series": "memberlist_members{node='lone',state='dead'}", "values": "2+0x60"},
        {"series": "memberlist_queue_age{node='lone',queue='news'}", "values": "0+15x60"},
        {"series": "memberlist_members{node='a',state='alive'}", "values": "2+0x60"},
        {"series": "memberlist_queue_age{node='a',queue='news'}", "values": "3+0x60"},
    ]);
    assert_sample(&series, &panel_query("Queue age", "{{queue}}"), "{queue='news'}", 3);
}

#[test]
#[ignore = "needs promtool: cargo test --workspace --test prometheus -- --ignored"]
fn the_dashboard_shows_a_convergence_before_the_first_scrape() {
    let bucket = |node: &str, bound: &str, values: &str| {
        let series = format!("memberlist_convergence_lag_bucket{{node='{node}',le='{bound}'}}");
        json!({"series": series, "values": values})
    };
    let series = json!([
        bucket("new", "2", "_x58 1+0x2"),
        bucket("new", "+Inf", "_x58 1+0x2"),
        bucket("old", "2", "0+0x60"),
        bucket("old", "+Inf", "9+0x60"),
    ]);
    assert_sample(&series, &panel_query("Convergence lag", "median"), "{}", 1);
}

#[test]
#[ignore = "needs promtool: cargo test --workspace --test prometheus -- --ignored"]
fn the_dashboard_counts_whole_members() {
    let series = json!([
        {"series": "memberlist_members_lost{node='a'}", "values": "4+0x30 5+0x30"},
        {"series": "memberlist_members_lost{node='restarted'}", "values": "4+0x20 0+0x40"},
    ]);
    // Between two scrapes, `increase` would extrapolate.
    let query = format!("max_over_time(({})[15m:5s])", panel_query("Members lost", "lost"));
    assert_sample(&series, &query, "{}", 1);
}

/// Behind OTLP or federation, the series of a stopped node isn't marked as stale.
#[test]
#[ignore = "needs promtool: cargo test --workspace --test prometheus -- --ignored"]
fn scaling_in_raises_no_alert_if_series_just_end() {
    // Six of ten nodes leave, one every second scrape.
    let leaves_at = |node: usize| if node < 6 { 24 + 2 * node } else { 80 };
    let members_at = |scrape: usize| (0..10).filter(|node| scrape < leaves_at(*node)).count();
    let mut series = Vec::new();
    for node in 0..10 {
        let mut add = |start: &str, value: &dyn Fn(usize) -> usize| {
            let values: Vec<_> = (0..leaves_at(node)).map(|at| value(at).to_string()).collect();
            let name = format!("memberlist_{start}cluster='blue',node='n{node}'}}");
            series.push(json!({"series": name, "values": values.join(" ")}));
        };
        add("members{state='alive',", &members_at);
        add("probes_started{", &|scrape| scrape);
    }

    let fired = "max_over_time(ALERTS{alertstate='firing'}[20m])";
    let check = json!({"expr": fired, "eval_time": "19m", "exp_samples": []});
    test_rules(&json!({
        "rule_files": [document_path("alerts.yml")],
        "evaluation_interval": "15s",
        "tests": [{"interval": "15s", "input_series": series, "promql_expr_test": [check]}],
    }));
}

#[tokio::test]
#[ignore = "needs promtool: cargo test --workspace --test prometheus -- --ignored"]
async fn promtool_accepts_the_recommended_names() {
    let page = page(Naming::Recommended).await;
    let mut check = Command::new("promtool")
        .args(["check", "metrics"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("promtool comes with the package prometheus");
    check.stdin.take().unwrap().write_all(page.as_bytes()).unwrap();
    succeeds(&check.wait_with_output().unwrap());
}
