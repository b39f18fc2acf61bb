//! The agent's page in a real browser.

use super::devtools::{Browser, browser};
use super::http::start;

const HOSTILE_NAME: &str = "<img/src=x/onerror=window.hacked=1>";
const HOSTILE_META: &str = "<script>window.hacked=1</script>";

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
    format!("(document.getElementById({line:?}).getAttribute('points') ?? '').split(' ').length")
}

#[test]
#[ignore = "needs Chromium: cargo test --workspace --test agent -- --ignored browser"]
fn the_page_shows_the_state_of_a_running_agent() {
    let program = browser().expect("chromium or chromium-browser must be installed");
    let (a, http) = start("a", &["--label", "blue", "--meta", "zone=east rack=12"]);
    let flags = ["--label", "blue", "--join", &a.addr];
    let (mut b, _) = start("b", &[&flags[..], &["--meta", "zone=west rack=3"]].concat());
    b.event("joined");
    let mut page = Browser::start(program);
    page.open(&format!("http://{http}/"));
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
    let mut page =
        Browser::start(browser().expect("chromium or chromium-browser must be installed"));
    page.open(&format!("http://{http}/"));
    page.until(
        "the expiry",
        "/The certificate expires at .*, in 90.0 d/.test(document.body.innerText)",
    );
    let text = format!("Key {} has been in use for", crate::keys::fingerprint(&key));
    page.until("the key", &format!("document.body.innerText.includes('{text}')"));
    assert_eq!(page.errors, [""; 0]);
}

fn members_are_shown_and_explained(page: &mut Browser) {
    page.until("the node's name", "document.querySelector('h1').innerText === 'a'");
    for name in ["a", "b"] {
        page.until(&format!("{name} alive"), &is(name, "alive"));
    }
    page.until("the round trip", &format!("/\\d ms$/.test({}.cells[4].innerText)", row("b")));
    assert_eq!(page.eval(&format!("{}.cells[7].innerText", row("b"))), "zone=west rack=3");

    page.click(&row("b"));
    let why = "document.querySelector('tr.why .words').innerText";
    page.until("why b is alive", &format!("{why}.includes('b at 127.0.0.1')"));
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
    let why = "document.querySelector('tr.why .words').innerText";
    page.until("the death in the explanation", &format!("{why}.includes('has been dead for')"));
    page.until(
        "one dead member in the count",
        "document.getElementById('count-dead').innerText === '1'",
    );
}
