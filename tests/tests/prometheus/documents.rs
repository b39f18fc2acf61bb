//! The dashboard and the alerts in `docs`.

use std::collections::BTreeMap;
use std::fs;

use memberlist::metrics::CATALOGUE;
use memberlist::quic::QuicStats;
use memberlist::tcp::TcpStats;
use memberlist_tests::prometheus::Naming;
use serde_json::Value;

/// The only gauge of a transport that the dashboard uses.
pub(crate) const QUIC_CONNECTIONS: &str = "memberlist_quic_connections";

pub(crate) fn document_path(name: &str) -> String {
    format!("{}/../docs/{name}", env!("CARGO_MANIFEST_DIR"))
}

pub(crate) fn document(name: &str) -> String {
    let path = document_path(name);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Returns the words of a string that look like names of metrics.
pub(crate) fn metrics_in(text: &str) -> Vec<&str> {
    text.split(is_separator).filter(|word| word.starts_with("memberlist_")).collect()
}

fn is_separator(c: char) -> bool {
    !c.is_ascii_lowercase() && c != '_'
}

/// Returns the plain and the recommended name of each series.
fn all_series() -> Vec<(String, String)> {
    let [plain, recommended] =
        Naming::ALL.map(|naming| CATALOGUE.iter().flat_map(move |metric| naming.series(metric)));
    let quic = QuicStats::default().counts().map(|(name, _)| ("quic", name));
    let tcp = TcpStats::default().counts().map(|(name, _)| ("tcp", name));
    let transports = quic.chain(tcp).map(|(transport, name)| {
        let [plain, recommended] =
            Naming::ALL.map(|naming| naming.transport_counter(transport, name));
        (plain, recommended)
    });
    let connections = (QUIC_CONNECTIONS.to_owned(), QUIC_CONNECTIONS.to_owned());
    plain.zip(recommended).chain(transports).chain([connections]).collect()
}

/// Returns the text with the recommended names for the plain ones.
pub(crate) fn with_other_names(text: &str) -> String {
    let all: BTreeMap<String, String> = all_series().into_iter().collect();
    let mut changed = String::new();
    let mut rest = text;
    while let Some(start) = rest.find("memberlist_") {
        let word = rest[start..].split(is_separator).next().unwrap();
        changed.push_str(&rest[..start]);
        changed.push_str(all.get(word).map_or(word, String::as_str));
        rest = &rest[start + word.len()..];
    }
    changed + rest
}

/// Checks that the series of a query exist, and that the query has both names of each. Returns the
/// number of names.
fn check(query: &str) -> usize {
    let words = metrics_in(query);
    let all = all_series();
    for word in &words {
        let names = all.iter().find(|(plain, recommended)| plain == word || recommended == word);
        let (plain, recommended) = names.unwrap_or_else(|| panic!("there is no series {word}"));
        for name in [plain, recommended] {
            assert!(words.contains(&name.as_str()), "{name} is missing in {query}");
        }
    }
    words.len()
}

/// Collects all texts under one of these keys.
fn texts(value: &Value, keys: &[&str], found: &mut Vec<String>) {
    match value {
        Value::Array(values) => values.iter().for_each(|value| texts(value, keys, found)),
        Value::Object(fields) => {
            for (key, value) in fields {
                match value {
                    Value::String(text) if keys.contains(&key.as_str()) => found.push(text.clone()),
                    _ => texts(value, keys, found),
                }
            }
        }
        _ => {}
    }
}

fn dashboard() -> Value {
    serde_json::from_str(&document("grafana-dashboard.json")).unwrap()
}

/// The queries of all panels.
pub(crate) fn dashboard_queries() -> Vec<String> {
    let mut queries = Vec::new();
    texts(&dashboard()["panels"], &["expr"], &mut queries);
    queries
}

/// Returns the query with this legend in the panel with this title.
pub(crate) fn panel_query(title: &str, legend: &str) -> String {
    let find = |list: &Value, key: &str, wanted: &str| {
        let found = list.as_array().unwrap().iter().find(|entry| entry[key] == wanted);
        found.unwrap_or_else(|| panic!("the dashboard has no {key} {wanted:?}")).clone()
    };
    let panel = find(&dashboard()["panels"], "title", title);
    find(&panel["targets"], "legendFormat", legend)["expr"].as_str().unwrap().to_owned()
}

/// Returns the queries of all rules: the texts between `expr:` and the next key.
fn alert_queries(alerts: &str) -> Vec<String> {
    let rules = alerts.split("expr:").skip(1);
    let keys = ["for:", "labels:", "- alert:"];
    let is_key = |line: &&str| keys.iter().any(|key| line.trim().starts_with(key));
    rules.map(|rule| rule.lines().take_while(|line| !is_key(line)).collect()).collect()
}

#[test]
fn the_dashboard_uses_existing_metrics() {
    let dashboard = dashboard();
    let mut queries = dashboard_queries();
    texts(&dashboard["templating"], &["query", "definition"], &mut queries);
    let asked: usize = queries.iter().map(|query| check(query)).sum();
    assert!(asked > 40, "{queries:#?}");

    let variables = dashboard["templating"]["list"].as_array().unwrap();
    assert!(variables.iter().any(|variable| variable["type"] == "datasource"));
    let panels = dashboard["panels"].as_array().unwrap();
    let ids: std::collections::BTreeSet<_> =
        panels.iter().map(|panel| panel["id"].as_u64().unwrap()).collect();
    assert_eq!(ids.len(), panels.len(), "each panel has its own id");
    for panel in panels.iter().filter(|panel| panel["type"] != "row") {
        assert_eq!(panel["datasource"]["uid"], "${datasource}", "{panel}");
        assert!(!panel["targets"].as_array().unwrap().is_empty(), "{panel}");
    }
}

#[test]
fn the_alerts_use_existing_metrics_and_have_descriptions() {
    let alerts = document("alerts.yml");
    let queries = alert_queries(&alerts);
    assert!(queries.iter().all(|query| check(query) > 0), "{queries:#?}");
    let all = all_series();
    for word in metrics_in(&alerts) {
        assert!(all.iter().any(|(plain, other)| plain == word || other == word), "{word}");
    }
    let lines = |start: &str| alerts.lines().filter(|line| line.trim().starts_with(start)).count();
    let rules = lines("- alert:");
    assert!(rules >= 9 && rules + lines("- record:") == queries.len(), "{rules}");
    for part in ["summary:", "description:", "severity:"] {
        assert_eq!(lines(part), rules, "{part}");
    }
}
