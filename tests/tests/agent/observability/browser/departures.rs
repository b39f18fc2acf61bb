//! The page agrees with the node about members that are gone, and about its own restart.

use std::net::TcpListener;

use serde_json::json;

use super::{IS_LIVE, WHY, has_event, is, notice_has, open, open_in, proxy, row, start_browser};
use crate::observability::devtools::Browser;
use crate::observability::http::{Answer, get, start, until};
use crate::serf::start_member;

const SHOWN: &str =
    "[...document.querySelectorAll('tr.member:not([hidden])')].map((row) => row.dataset.name)";
const REAP_SOON: &str = "set gossip_to_the_dead_time 1s";

fn has_count(state: &str, count: usize) -> String {
    format!("document.getElementById('count-{state}').innerText === '{count}'")
}

fn filter(page: &mut Browser, text: &str) {
    page.click("document.getElementById('filter')");
    page.call("Input.insertText", &json!({ "text": text }));
}

#[test]
#[ignore = "needs Chromium: cargo test --workspace --test agent -- --ignored browser"]
fn a_pool_keeps_showing_the_members_that_have_failed_or_left() {
    let mut a = start_member("a", &["--http", "127.0.0.1:0"]);
    let http = a.ask("info", "info")["http"].as_str().unwrap().to_owned();
    a.ask(REAP_SOON, "set");
    let [killed, stopped] = ["killed", "stopped"].map(|it| start_member(it, &["--join", &a.addr]));
    let mut page = open(&http);
    page.until("all members", &has_count("alive", 3));
    drop(killed);
    stopped.signal("TERM");
    page.until("the removal", &has_event("forgotten killed"));
    page.until("the removal", &has_event("forgotten stopped"));

    for is_reloaded in [false, true] {
        if is_reloaded {
            page.open(&format!("http://{http}/"));
        }
        page.until("both removed", "removedNames.size === 2");
        assert_eq!(page.eval(SHOWN), json!(["killed", "a", "stopped"]));
        for (name, state) in [("killed", "dead"), ("stopped", "left")] {
            assert_eq!(page.eval(&format!("{} && {}", is(name, state), has_count(state, 1))), true);
        }
    }
    assert_eq!(get(&http, "/state.json").json()["members"].as_array().unwrap().len(), 3);

    a.say("force-leave killed");
    page.until(
        "the forced leave",
        &format!("{} && {}", is("killed", "left"), has_count("left", 2)),
    );
    a.say("force-leave killed --prune");
    page.until("the pruning", &format!("!{}", row("killed")));
    assert_eq!(page.errors, [""; 0]);
}

#[test]
#[ignore = "needs Chromium: cargo test --workspace --test agent -- --ignored browser"]
fn the_filter_finds_a_failed_member_after_its_removal() {
    let (mut a, http) = start("a", &[]);
    a.ask(REAP_SOON, "set");
    let (hung, _) = start("web-hung", &["--join", &a.addr]);
    let (mut left, _) = start("web-left", &["--join", &a.addr]);
    let mut page = open(&http);
    page.until("all members", &has_count("alive", 3));
    left.say("leave");
    page.until("the removal", &has_event("forgotten web-left"));
    hung.signal("STOP");

    for is_reloaded in [false, true] {
        if is_reloaded {
            page.open(&format!("http://{http}/"));
        }
        page.until("the removal", "removedNames.has('web-hung')");
        assert_eq!(page.eval(SHOWN), json!(["a"]));
        filter(&mut page, "web");
        assert_eq!(page.eval(SHOWN), json!(["web-hung"]));
        page.click(&row("web-hung"));
        page.until("the explanation", &format!("{WHY}.includes('became dead')"));
    }

    hung.signal("CONT");
    page.until("the return", &is("web-hung", "alive"));
    page.until("the update", "removedNames.size === 0");
    assert_eq!(page.eval(SHOWN), json!(["web-hung"]));
}

#[test]
#[ignore = "needs Chromium: cargo test --workspace --test agent -- --ignored browser"]
fn the_view_follows_an_open_member_to_the_top() {
    let (a, http) = start("a", &[]);
    let _others = ["b", "c", "d", "e", "f", "g", "h"].map(|it| start(it, &["--join", &a.addr]));
    let (z, _) = start("z", &["--join", &a.addr]);
    let mut page = open(&http);
    page.until("all members", &has_count("alive", 9));
    page.screenshot("low-member", (1280, 200), "light");
    page.click(&row("z"));
    page.until("the explanation", &format!("{WHY}.includes('has been alive')"));

    z.signal("STOP");
    page.until("the move", &format!("{SHOWN}[0] === 'z'"));
    let place = page.eval(&format!("{}.getBoundingClientRect().top", row("z")));
    assert!((-1.0..200.0).contains(&place.as_f64().unwrap()), "{place}");
}

#[test]
#[ignore = "needs Chromium: cargo test --workspace --test agent -- --ignored browser"]
fn a_restart_is_an_event_and_a_gap_and_a_refusal_shows_its_text() {
    // A browser can take a minute to start, which the second process would have to outlast.
    let browser = start_browser();
    let (a, http) = start("a", &[]);
    let (at, upstream, _rejected) = proxy(http);
    let mut page = open_in(browser, &at);
    let path = "document.getElementById('packets-sent').getAttribute('d')";
    page.until("a line", &format!("{path}.includes('L')"));

    // While the tab is hidden, the new process gets older than the first one was.
    let tab = page.tab();
    page.new_tab();
    let uptime = |http: &str| get(http, "/state.json").json()["stats"]["at_seconds"].as_f64();
    let first_uptime = uptime(&upstream.lock().unwrap());
    drop(a);
    let (a, http) = start("a", &[]);
    let is_older = |answer: &Answer| answer.json()["stats"]["at_seconds"].as_f64() > first_uptime;
    until(&http, "/state.json", "a longer uptime", is_older);
    *upstream.lock().unwrap() = http;
    page.switch_to(tab);
    page.until("the event", &format!("{IS_LIVE} && {}", has_event("restart a")));
    page.until("a gap", &format!("{path}.split('M').length === 3"));

    let refuser = TcpListener::bind("127.0.0.1:0").unwrap();
    *upstream.lock().unwrap() = refuser.local_addr().unwrap().to_string();
    let (_b, http) = start("b", &[]);
    std::thread::spawn(move || {
        for client in refuser.incoming() {
            let http = http.clone();
            std::thread::spawn(move || super::forward_marked(client?, &http));
        }
    });
    drop(a);
    page.until("the refusal", &notice_has("start the agent with --http-public"));
}
