//! The page stays current, or says why not, through suspensions, many viewers and returns.

use std::io::{Read, Write};

use serde_json::json;

use super::{IS_LIVE, WHY, has_event, is, notice_has, open, row};
use crate::observability::http::{connect, start};

#[test]
#[ignore = "needs Chromium: cargo test --workspace --test agent -- --ignored browser"]
fn a_suspension_repeats_no_event_and_leaves_a_gap_in_the_plots() {
    let (a, http) = start("a", &[]);
    let (mut b, _) = start("b", &["--join", &a.addr]);
    let mut page = open(&http);
    let path = "document.getElementById('packets-sent').getAttribute('d')";
    page.until("a line", &format!("{path}.includes('L')"));

    for round in 0..3 {
        a.signal("STOP");
        b.say(&format!("meta round-{round}"));
        page.until("the notice", &notice_has("doesn't respond"));
        // The agent must wake up to a waiting viewer and waiting changes at the same time.
        page.until("another attempt", "source !== null");
        a.signal("CONT");
        page.until("the change", &format!("{}.innerText.includes('round-{round}')", row("b")));
        page.until("a new line", &format!("{path}.split('M').length > {}", round + 2));

        let listed = page.eval("document.querySelectorAll('#events li').length");
        let stored = crate::observability::http::get(&http, "/state.json").json();
        let stored = stored["recent"].as_array().unwrap().len() as u64;
        assert!(listed.as_u64().unwrap() <= stored, "{listed} of {stored} events");
    }
    let starts = format!("{path}.split('M').slice(1).map(parseFloat)");
    let starts: Vec<f64> = serde_json::from_value(page.eval(&starts)).unwrap();
    assert!(starts.windows(2).all(|pair| pair[1] - pair[0] > 5.0), "{starts:?}");
}

#[test]
#[ignore = "needs Chromium: cargo test --workspace --test agent -- --ignored browser"]
fn a_hung_agent_and_a_lost_name_are_reported() {
    let (a, http) = start("a", &[]);
    let (mut b, _) = start("b", &["--join", &a.addr]);
    let mut page = open(&http);
    page.until("b alive", &is("b", "alive"));
    a.signal("STOP");
    page.click(&row("b"));
    page.until("the cause", &format!("{WHY}.includes(\"doesn't respond\")"));

    b.event("dead");
    let (mut replacement, _) = start("a", &["--join", &b.addr]);
    replacement.event("joined");
    a.signal("CONT");
    page.until("the notice", &notice_has("out of date"));
    assert_eq!(page.eval(IS_LIVE), false);
}

#[test]
#[ignore = "needs Chromium: cargo test --workspace --test agent -- --ignored browser"]
fn seven_tabs_all_work() {
    let (_a, http) = start("a", &[]);
    let mut page = open(&http);
    let mut tabs = vec![page.tab()];
    for _ in 1..7 {
        page.new_tab();
        page.open(&format!("http://{http}/"));
        page.until("a connection", IS_LIVE);
        tabs.push(page.tab());
    }
    for tab in tabs.into_iter().rev() {
        page.switch_to(tab);
        page.until("a connection", IS_LIVE);
        page.click(&row("a"));
        page.until("the explanation", &format!("{WHY}.includes('this node itself')"));
    }
}

#[test]
#[ignore = "needs Chromium: cargo test --workspace --test agent -- --ignored browser"]
fn an_empty_filter_result_and_too_many_viewers_are_explained() {
    let (_a, http) = start("a", &[]);
    let mut page = open(&http);
    page.click("document.getElementById('filter')");
    page.call("Input.insertText", &json!({ "text": "zz" }));
    page.until("the cause", r#"document.body.innerText.includes('name contains "zz"')"#);

    page.open("about:blank");
    let view = || {
        let mut viewer = connect(&http);
        viewer.write_all(b"GET /events HTTP/1.0\r\n\r\n").unwrap();
        let mut status = [0; 12];
        viewer.read_exact(&mut status).unwrap();
        status.ends_with(b"200").then_some(viewer)
    };
    let viewers = Vec::from_iter(std::iter::repeat_with(view).flatten().take(32));
    page.open(&format!("http://{http}/"));
    page.until("the cause", &notice_has("too many viewers"));
    drop(viewers);
    page.until("the recovery", IS_LIVE);
}

#[test]
#[ignore = "needs Chromium: cargo test --workspace --test agent -- --ignored browser"]
fn the_focus_and_an_open_event_follow_their_member() {
    let (a, http) = start("a", &[]);
    let (z, _) = start("z", &["--join", &a.addr]);
    let mut page = open(&http);
    page.until("z alive", &is("z", "alive"));
    page.eval(&format!("{}.querySelector('button').focus()", row("z")));
    z.signal("STOP");
    page.until("the death", &has_event("dead z"));
    assert_eq!(page.eval("document.activeElement.closest('tr').dataset.name"), "z");

    page.click("document.querySelector('#events .dead ~ button')");
    let words = "document.querySelector('#events .words').innerText";
    page.until("the explanation", &format!("{words}.includes('has been dead')"));
    z.signal("CONT");
    page.until("the return", &format!("{words}.includes('has been alive')"));

    let tab = page.tab();
    page.new_tab();
    page.switch_to(tab);
    page.until("a connection", IS_LIVE);
    page.until("the open explanation", &format!("{words}.includes('has been alive')"));
}
