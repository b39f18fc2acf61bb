//! The conventions that operators expect of a command line program.

use memberlist_tests::cluster::any_port;
use memberlist_tests::program::{Agent, cluster, run_to_end};

fn help(args: &[&str]) -> String {
    let output = run_to_end(args);
    assert!(output.status.success(), "{args:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn the_help_lists_the_subcommands_on_one_screen_and_each_has_its_own() {
    let overview = help(&["--help"]);
    assert!(overview.lines().count() <= 40, "{overview}");
    assert!(overview.lines().all(|line| line.len() <= 100), "{overview}");
    assert_eq!(help(&["help"]), overview);
    let listed = overview.lines().filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    let names: Vec<&str> = listed.filter(|name| !name.is_empty()).collect();
    assert!(["run", "serf", "keygen", "members", "keys"].iter().all(|it| names.contains(it)));
    for name in names {
        let text = help(&[name, "--help"]);
        assert!(text.contains(&format!("Usage: memberlist-agent {name}")), "{text}");
        assert_eq!(help(&["help", name]), text);
    }
}

#[test]
fn an_address_without_a_port_gets_the_default_one() {
    for (flag, address) in [("10.0.0.1", "10.0.0.1:7946"), ("fd00::5", "[fd00::5]:7946")] {
        let settings = help(&["run", "--name", "a", "--bind", flag, "--print-config"]);
        assert!(settings.contains(&format!("bind = \"{address}\"")), "{settings}");
    }
    let ip = any_port().replace(":0", "");
    let mut a = Agent::start("a", &["--advertise", &ip]);
    let info = a.ask("info", "info");
    assert_eq!(info["advertise"], info["addr"]);
}

#[test]
fn events_have_a_time_and_answers_have_none() {
    let [mut a, mut b] = cluster(["a", "b"], &[]);
    assert!(b.ask("meta new", "meta").get("at").is_none());
    let update = a.event_of("update", "b");
    let at = update["at"].as_str().unwrap();
    assert!(at.len() == "2030-01-01T00:00:00.000Z".len() && at.ends_with('Z'), "{at}");
}
