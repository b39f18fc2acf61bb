//! The agent's page in a real browser.

mod departures;
mod staying_current;

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, mpsc};
use std::thread;

use memberlist_tests::process::BOUND;
use memberlist_tests::program::KEY;
use serde_json::{Value, json};

use super::devtools::{Browser, browser};
use super::http::start;
use crate::serf::start_member;

const HOSTILE_NAME: &str = "<img/src=x/onerror=window.hacked=1>";
const HOSTILE_META: &str = "<script>window.hacked=1</script>";

const HAS_NOTICE: &str = "document.getElementById('notice').checkVisibility()";
const WHY: &str = "document.querySelector('tr.why .words').innerText";
const IS_LIVE: &str = "document.getElementById('link').innerText === 'live'";

fn start_browser() -> Browser {
    Browser::start(browser().expect("chromium or chromium-browser must be installed"))
}

fn open(http: &str) -> Browser {
    open_in(start_browser(), http)
}

fn open_in(mut page: Browser, http: &str) -> Browser {
    page.open(&format!("http://{http}/"));
    page.until("a connection", IS_LIVE);
    page
}

fn notice_has(text: &str) -> String {
    format!("{HAS_NOTICE} && document.getElementById('notice').innerText.includes({text:?})")
}

/// Returns the expression for the row of a member.
fn row(name: &str) -> String {
    let rows = "[...document.querySelectorAll('#members tr.member')]";
    format!("{rows}.find((row) => row.dataset.name === {name:?})")
}

/// Returns the condition that the page shows a member in this state.
fn is(name: &str, state: &str) -> String {
    format!("{}.querySelector('td.state').innerText.includes({state:?})", row(name))
}

/// Returns the condition that one of the events contains this text.
fn has_event(text: &str) -> String {
    let events = "[...document.querySelectorAll('#events li')]";
    format!("{events}.some((item) => item.innerText.includes({text:?}))")
}

/// Returns the expression for the number of points in a line of a plot.
fn points(line: &str) -> String {
    format!("(document.getElementById({line:?}).getAttribute('d') ?? '').split(' ').length")
}

#[test]
#[ignore = "needs Chromium: cargo test --workspace --test agent -- --ignored browser"]
fn the_page_shows_the_state_of_a_running_agent() {
    let (a, http) = start("a", &["--label", "blue", "--meta", "zone=east rack=12"]);
    let flags = ["--label", "blue", "--join", &a.addr];
    let (mut b, _) = start("b", &[&flags[..], &["--meta", "zone=west rack=3"]].concat());
    b.event("joined");
    let mut page = open(&http);
    members_are_shown_and_explained(&mut page);
    page.until("an event from before the page was opened", &has_event("join b"));
    plots_are_updated(&mut page);

    let (hostile, _) = start(HOSTILE_NAME, &[&flags[..], &["--meta", HOSTILE_META]].concat());
    names_are_shown_as_text(&mut page);
    page.screenshot("desktop-light", (1280, 1200), "light");

    // A stopped process keeps its streams open, so probes find the failure.
    b.signal("STOP");
    page.until("b suspected", &has_event("suspect b"));
    drop(b);
    a_death_is_shown(&mut page);
    page.screenshot("desktop-dark", (1280, 1200), "dark");
    page.screenshot("phone-light", (390, 2200), "light");
    page.screenshot("phone-dark", (390, 1400), "dark");

    drop((a, hostile));
    page.until("the lost connection", "document.getElementById('link').className === 'lost'");
    // Errors about the lost connection are expected.
    page.errors.retain(|error| !error.contains("net::ERR_"));
    assert_eq!(page.errors, [""; 0]);
}

#[test]
#[ignore = "needs Chromium: cargo test --workspace --test agent -- --ignored browser"]
fn the_page_shows_the_key_and_the_expiry_of_the_certificate() {
    let dir = memberlist_tests::program::TempDir::new("browser-expiry");
    let out = dir.file("certs");
    crate::tls::certs(&out, &["a"], &["--dirs"]);
    let key = crate::keys::keygen(&[]);
    let (_a, http) =
        start("a", &["--transport", "quic", "--tls-dir", &format!("{out}/a"), "--key", &key]);
    let mut page = open(&http);
    page.until(
        "the expiry",
        "/The certificate expires at .*, in 90.0 d/.test(document.body.innerText)",
    );
    let text = format!("Key {} has been in use for", crate::keys::fingerprint(&key));
    page.until("the key", &format!("document.body.innerText.includes('{text}')"));
    assert_eq!(page.errors, [""; 0]);
}

#[test]
#[ignore = "needs Chromium: cargo test --workspace --test agent -- --ignored browser"]
fn the_page_reports_a_suspended_agent_and_one_that_has_left() {
    let (mut a, http) = start("a", &[]);
    let mut page = open(&http);
    a.signal("STOP");
    page.until("the notice", &notice_has("The last update was at"));
    page.screenshot("suspended", (390, 400), "light");
    let top = "scrollTo(0, 500); [scrollY > 0, document.getElementById('notice').getBoundingClientRect().top]";
    assert_eq!(page.eval(top), json!([true, 0]));

    a.signal("CONT");
    page.until("the recovery", &format!("{IS_LIVE} && !{HAS_NOTICE}"));
    a.say("leave");
    page.until("the leave", &notice_has("This node has left"));
    assert_eq!(page.eval("document.body.innerText.includes('healthy')"), false);
}

/// Forwards a connection, or responds with 502 if the agent is down.
fn forward(mut client: TcpStream, to: &str, rejections: &mpsc::Sender<()>) -> io::Result<()> {
    let Ok(mut agent) = TcpStream::connect(to) else {
        let _request = client.read(&mut [0; 4096])?;
        rejections.send(()).map_err(io::Error::other)?;
        return client.write_all(b"HTTP/1.0 502 Bad Gateway\r\n\r\n");
    };
    let mut from_client = client.try_clone()?;
    let mut to_agent = agent.try_clone()?;
    thread::spawn(move || io::copy(&mut from_client, &mut to_agent));
    io::copy(&mut agent, &mut client).and(client.shutdown(Shutdown::Both))
}

/// Forwards a request with the header that reverse proxies add.
fn forward_marked(mut client: TcpStream, to: &str) -> io::Result<()> {
    let mut request = [0; 4096];
    let len = client.read(&mut request)?;
    let request = String::from_utf8_lossy(&request[..len]);
    let mut agent = TcpStream::connect(to)?;
    agent.write_all(request.replacen("\r\n", "\r\nForwarded: for=unknown\r\n", 1).as_bytes())?;
    io::copy(&mut agent, &mut client).and(client.shutdown(Shutdown::Both))
}

/// Starts a proxy. Returns its address, its changeable upstream, and a signal for each 502.
fn proxy(http: String) -> (String, Arc<Mutex<String>>, mpsc::Receiver<()>) {
    let proxy = TcpListener::bind("127.0.0.1:0").unwrap();
    let at = proxy.local_addr().unwrap().to_string();
    let upstream = Arc::new(Mutex::new(http));
    let current = Arc::clone(&upstream);
    let (rejections, rejected) = mpsc::channel();
    thread::spawn(move || {
        for client in proxy.incoming() {
            let to = current.lock().unwrap().clone();
            let rejections = rejections.clone();
            thread::spawn(move || forward(client?, &to, &rejections));
        }
    });
    (at, upstream, rejected)
}

#[test]
#[ignore = "needs Chromium: cargo test --workspace --test agent -- --ignored browser"]
fn the_page_keeps_retrying_behind_a_proxy_and_forgets_old_round_trips() {
    let (a, http) = start("a", &[]);
    let (b, _) = start("b", &["--join", &a.addr]);
    let (at, upstream, rejected) = proxy(http);
    let mut page = open(&at);
    page.until("the round trip", &format!("{}.cells[4].innerText !== ''", row("b")));

    drop((a, b));
    for _ in 0..4 {
        rejected.recv_timeout(BOUND).expect("the page retries");
    }
    page.until("the notice", HAS_NOTICE);
    page.click(&row("b"));
    page.until("the cause", &format!("{WHY}.includes(\"doesn't respond\")"));
    let (_b, http) = start("b", &[]);
    *upstream.lock().unwrap() = http;
    page.until("the recovery", &format!("{IS_LIVE} && !{HAS_NOTICE}"));
    assert_eq!(page.eval(&format!("{}.cells[4].innerText", row("b"))), "this node");
}

#[test]
#[ignore = "needs Chromium: cargo test --workspace --test agent -- --ignored browser"]
fn rows_have_two_lines_and_show_everything_when_opened() {
    let meta =
        format!(r#"{{"version": "1.42.0", "shards": "{}", "last": "end"}}"#, "17,".repeat(60));
    let start = |number: usize, more: &[&str]| {
        let name = format!("payments-api-7d9f8-x2k{number:02}").leak();
        let flags = [&["--zone", "eu-west-1a", "--meta", &meta], more].concat();
        // The columns' widths depend on the address, and those of `any_port` vary in length.
        super::http::start_at("127.0.0.1:0", name, &flags)
    };
    let (first, http) = start(0, &[]);
    let _others = Vec::from_iter((1..30).map(|number| start(number, &["--join", &first.addr])));
    let mut page = open(&http);
    page.until("all members", "document.querySelectorAll('tr.member').length === 30");
    page.eval("document.body.style.fontFamily = 'DejaVu Sans'");

    let tallest =
        "Math.max(...[...document.querySelectorAll('tr.member')].map((it) => it.offsetHeight))";
    let shortened = |within: &str| {
        format!(
            "[...new Set([...{within}.querySelectorAll('td, button')] \
             .filter((it) => it.scrollWidth > it.clientWidth) \
             .map((it) => it.classList[0] + ' ' + getComputedStyle(it).textOverflow))].join()"
        )
    };
    let last = row("payments-api-7d9f8-x2k29");
    for width in [768, 1280, 1920] {
        page.screenshot(&format!("rows-{width}"), (width, 900), "light");
        assert!(page.eval(tallest).as_u64().unwrap() <= 60, "{width}");
        assert_eq!(page.eval(&shortened("document")), "meta ellipsis", "{width}");

        page.click(&last);
        assert_eq!(page.eval(&shortened(&last)), "", "{width}");
        assert_eq!(page.eval(&format!("{last}.cells[6].innerText")), meta);
        page.click(&last);
    }

    let long: &str = "payments-api-".repeat(9).leak();
    let _long = super::http::start(long, &["--join", &first.addr]);
    page.until("the long name", &is(long, "alive"));
    let button = format!("{}.querySelector('button')", row(long));
    let fits = format!("{button}.offsetWidth <= {button}.parentElement.offsetWidth");
    for width in [390, 768] {
        page.screenshot(&format!("name-{width}"), (width, 900), "light");
        assert_eq!(page.eval(&fits), true, "{width}");
    }
}

#[test]
#[ignore = "needs Chromium: cargo test --workspace --test agent -- --ignored browser"]
fn the_ends_of_long_names_and_of_addresses_stay_visible() {
    const NAME: &str = "payments-api-canary-7d9f8c6b54-eu-west-x2k9";
    let (a, http) = start("a", &["--zone", "eu-west-1a"]);
    let _long = start(NAME, &["--zone", "eu-west-1a", "--join", &a.addr]);
    let mut page = open(&http);
    page.until("the long name", &is(NAME, "alive"));
    page.eval("document.body.style.fontFamily = 'DejaVu Sans'");
    page.screenshot("long-name", (768, 900), "light");

    // Returns whether the first and the last character are inside the name and the address.
    let mut visible = |member: Value| {
        page.eval(&format!(
            "(() => {{ const entry = members.get({NAME:?}); \
             put({{ ...entry.member, ...{member} }}); showAll(); \
             return [entry.button, entry.cells[3]].map((box) => {{ \
             const range = new Range(), outer = box.getBoundingClientRect(); \
             range.selectNodeContents(box); const text = range.getBoundingClientRect(); \
             return [text.left >= outer.left, text.right <= outer.right + 0.5] }}) }})()"
        ))
    };
    let ipv4 = json!({ "steady": false, "addr": "192.168.100.200:17946" });
    assert_eq!(visible(ipv4), json!([[false, true], [true, true]]));
    let ipv6 = json!({ "steady": false, "addr": "[2001:db8:1234:5678:9abc:def0:1234:5678]:7946" });
    assert_eq!(visible(ipv6), json!([[false, true], [false, true]]));
}

#[test]
#[ignore = "needs Chromium: cargo test --workspace --test agent -- --ignored browser"]
fn long_round_trips_and_ages_and_all_states_fit_their_columns() {
    let (a, http) = start("a", &[]);
    let _b = start("b", &["--join", &a.addr]);
    let mut page = open(&http);
    page.until("b alive", &is("b", "alive"));
    page.eval("document.body.style.fontFamily = 'DejaVu Sans'");
    page.screenshot("columns", (768, 900), "light");

    // One expression sets and measures the row, so no update from the agent can come between.
    let mut shown = |member: Value, rtt_ms: f64| {
        let cells = page.eval(&format!(
            "(() => {{ const entry = members.get('b'); entry.rtt = {rtt_ms}; \
             put({{ ...entry.member, ...{member} }}); showAll(); \
             return [...entry.row.cells].map((it) => \
             it.scrollWidth > it.clientWidth ? 'cut off: ' + it.innerText : it.innerText) }})()"
        ));
        assert!(!cells.to_string().contains("cut off"), "{cells}");
        cells
    };
    for (rtt_ms, text) in
        [(0.256, "0.26 ms"), (150.2, "150 ms"), (999.99, "1000 ms"), (12_340.0, "12.3 s")]
    {
        assert_eq!(shown(json!({ "state": "alive" }), rtt_ms)[4], text);
    }
    for (seconds, text) in
        [(3590, "59 min"), (172_000, "47.8 h"), (98 * 86_400, "98.0 d"), (1234 * 86_400, "1234 d")]
    {
        assert_eq!(shown(json!({ "since_seconds": seconds }), 1.0)[2], text);
    }
    for state in ["alive", "suspect", "dead", "left"] {
        for steady in [true, false] {
            let cells = shown(json!({ "state": state, "steady": steady }), 1.0);
            assert!(cells[1].as_str().unwrap().contains(state), "{cells}");
        }
    }
}

#[test]
#[ignore = "needs Chromium: cargo test --workspace --test agent -- --ignored browser"]
fn a_troubled_member_is_easy_to_find_and_to_explain() {
    let (mut a, http) = start("a", &["--key", KEY, "--meta", "left\u{202e}right"]);
    let (z, _) = start("z", &["--key", KEY, "--join", &a.addr]);
    let mut page = open(&http);
    page.until("z alive", &is("z", "alive"));
    assert_eq!(page.eval(&format!("{}.cells[6].innerText", row("a"))), r"left\u{202e}right");
    a.say("keys rotate --force");
    page.until("the new key", &has_event("new key"));

    page.eval("getSelection().selectAllChildren(document.querySelector('h1'))");
    page.click(&format!("{}.querySelector('button')", row("a")));
    page.until(
        "a's explanation",
        "document.querySelector('tr.why').innerText.includes('this node itself')",
    );

    drop(z);
    page.until("z dead", &is("z", "dead"));
    let shown =
        "[...document.querySelectorAll('tr.member:not([hidden])')].map((row) => row.dataset.name)";
    assert_eq!(page.eval(shown), json!(["z", "a"]));
    assert_eq!(page.eval(&format!("{}.cells[4].innerText", row("z"))), "");
    page.click("document.getElementById('filter')");
    page.call("Input.insertText", &json!({ "text": "A" }));
    assert_eq!(page.eval(shown), json!(["a"]));

    page.until("z forgotten", &has_event("forgotten z"));
    page.click("document.querySelector('#events .dead ~ button')");
    page.until(
        "z's explanation",
        "document.querySelector('#events .words').innerText.includes('dead')",
    );
    assert_eq!(page.errors, [""; 0]);
}

#[test]
#[ignore = "needs Chromium: cargo test --workspace --test agent -- --ignored browser"]
fn a_member_that_was_forced_to_leave_is_shown_as_left() {
    let mut a = start_member("a", &["--http", "127.0.0.1:0"]);
    let http = a.ask("info", "info")["http"].as_str().unwrap().to_owned();
    let b = start_member("b", &["--join", &a.addr]);
    let mut page = open(&http);
    page.until("b alive", &is("b", "alive"));
    drop(b);
    page.until("b dead", &is("b", "dead"));

    a.say("force-leave b");
    page.until("b left", &is("b", "left"));
    page.until("the count", "document.getElementById('count-left').innerText === '1'");
}

#[test]
#[ignore = "needs Chromium: cargo test --workspace --test agent -- --ignored browser"]
fn a_click_of_these_tests_follows_an_element_that_moves() {
    let (_a, http) = start("a", &[]);
    let mut page = open(&http);
    page.eval(
        "addEventListener('mousedown', () => document.body.style.paddingTop = '200px'); \
         window.clicked = []; addEventListener('click', (it) => clicked.push(it.target.id))",
    );
    page.click("document.getElementById('filter')");
    assert_eq!(page.eval("clicked"), json!(["filter"]));
}

fn members_are_shown_and_explained(page: &mut Browser) {
    page.until("the node's name", "document.querySelector('h1').innerText === 'a'");
    for name in ["a", "b"] {
        page.until(&format!("{name} alive"), &is(name, "alive"));
    }
    page.until("the round trip", &format!("/\\d m?s$/.test({}.cells[4].innerText)", row("b")));
    assert_eq!(page.eval(&format!("{}.cells[6].innerText", row("b"))), "zone=west rack=3");

    page.click(&row("b"));
    page.until("why b is alive", &format!("{WHY}.includes('b at 127.')"));
    let expanded = format!("{}.querySelector('button').getAttribute('aria-expanded')", row("b"));
    assert_eq!(page.eval(&expanded), "true");
}

fn plots_are_updated(page: &mut Browser) {
    for line in ["packets-sent", "bytes-received", "drops-drops"] {
        let before = page.eval(&points(line)).as_u64().unwrap();
        page.until("another point in a plot", &format!("{} > {}", points(line), before + 1));
    }
}

/// Names and meta make no elements, and run nothing.
fn names_are_shown_as_text(page: &mut Browser) {
    page.until("the hostile member", &is(HOSTILE_NAME, "alive"));
    page.until("its join", &has_event(&format!("join {HOSTILE_NAME}")));
    let shown = page.eval(&format!("{}.innerText", row(HOSTILE_NAME)));
    let shown = shown.as_str().unwrap();
    assert!(shown.contains(HOSTILE_NAME) && shown.contains(HOSTILE_META), "{shown}");
    let made = "document.querySelectorAll('main img, main script, main style').length";
    assert_eq!(page.eval(made), 0);
    assert!(page.eval("window.hacked").is_null());
    // The browser also prevents the page's own script from inserting markup.
    let tried = "try { document.body.innerHTML = '<b>'; 'done' } catch { 'refused' }";
    assert_eq!(page.eval(tried), "refused");
    page.errors.retain(|error| !error.contains("TrustedHTML"));
}

fn a_death_is_shown(page: &mut Browser) {
    page.until("b dead", &is("b", "dead"));
    page.until("the event", &has_event("dead b"));
    page.until("the death in the explanation", &format!("{WHY}.includes('has been dead for')"));
    page.until(
        "one dead member in the count",
        "document.getElementById('count-dead').innerText === '1'",
    );
}
