//! Drives a real browser without a window over the DevTools protocol.

use std::io::{BufRead, BufReader};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::channel;
use std::thread;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use memberlist_tests::process::BOUND;
use memberlist_tests::program::TempDir;
use serde_json::{Value, json};
use tungstenite::{Message, WebSocket};

const PROGRAMS: [&str; 2] = ["chromium", "chromium-browser"];

/// Returns the path of an installed browser.
pub(crate) fn browser() -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    let places = std::env::split_paths(&path);
    let candidates = places.flat_map(|place| PROGRAMS.map(|program| place.join(program)));
    candidates.into_iter().find(|program| program.is_file())
}

/// A browser. Its process is killed on drop.
pub(crate) struct Browser {
    child: Child,
    socket: WebSocket<TcpStream>,
    session: String,
    last_id: u64,
    /// The errors that the page or the browser has reported.
    pub(crate) errors: Vec<String>,
    _profile: TempDir,
}

impl Browser {
    pub(crate) fn start(program: PathBuf) -> Self {
        // Two browsers cannot share a profile.
        static STARTED: AtomicUsize = AtomicUsize::new(0);
        let profile = TempDir::new(&format!("browser-{}", STARTED.fetch_add(1, Ordering::Relaxed)));
        let mut child = Command::new(program)
            // The sandbox does not work for root and in most containers. The tests open only their
            // own pages.
            .args(["--headless=new", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage"])
            .args(["--no-first-run", "--disable-background-networking", "--hide-scrollbars"])
            .args(["--remote-debugging-port=0", &format!("--user-data-dir={}", profile.file("p"))])
            .arg("about:blank")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let url = debugging_url(&mut child);
        let authority = url.trim_start_matches("ws://").split('/').next().unwrap().to_owned();
        let stream = TcpStream::connect(authority).unwrap();
        stream.set_read_timeout(Some(BOUND)).unwrap();
        let (socket, _) = tungstenite::client(url, stream).unwrap();
        let (session, errors) = (String::new(), Vec::new());
        let mut browser = Self { child, socket, session, last_id: 0, errors, _profile: profile };
        browser.new_tab();
        browser
    }

    /// Opens a tab in the foreground, and uses it for later calls.
    pub(crate) fn new_tab(&mut self) {
        self.session.clear();
        let target = self.call("Target.createTarget", &json!({ "url": "about:blank" }));
        let attach = json!({ "targetId": target["targetId"], "flatten": true });
        let attached = self.call("Target.attachToTarget", &attach);
        self.switch_to(attached["sessionId"].as_str().unwrap().to_owned());
        for domain in ["Page.enable", "Runtime.enable", "Log.enable"] {
            self.call(domain, &json!({}));
        }
    }

    /// Identifies the current tab.
    pub(crate) fn tab(&self) -> String {
        self.session.clone()
    }

    pub(crate) fn switch_to(&mut self, tab: String) {
        self.session = tab;
        self.call("Page.bringToFront", &json!({}));
    }

    /// Calls a method, and returns its result.
    pub(crate) fn call(&mut self, method: &str, params: &Value) -> Value {
        self.last_id += 1;
        let id = self.last_id;
        let mut call = json!({ "id": id, "method": method, "params": params });
        if !self.session.is_empty() {
            call["sessionId"] = self.session.clone().into();
        }
        self.socket.send(Message::text(call.to_string())).unwrap();
        loop {
            let message = self.socket.read().unwrap_or_else(|error| panic!("{method}: {error}"));
            let Ok(text) = message.into_text() else { continue };
            let answer: Value = serde_json::from_str(&text).unwrap();
            if answer["id"] == id {
                assert!(answer["error"].is_null(), "{method}: {answer}");
                return answer["result"].clone();
            }
            self.note(&answer);
        }
    }

    fn note(&mut self, event: &Value) {
        let thrown = event["method"] == "Runtime.exceptionThrown";
        let logged = event["method"] == "Log.entryAdded";
        if thrown || logged && event["params"]["entry"]["level"] == "error" {
            self.errors.push(event["params"].to_string());
        }
    }

    pub(crate) fn open(&mut self, url: &str) {
        let opened = self.call("Page.navigate", &json!({ "url": url }));
        assert!(opened["errorText"].is_null(), "{opened}");
    }

    /// Evaluates an expression in the page.
    pub(crate) fn eval(&mut self, expression: &str) -> Value {
        let params = json!({ "expression": expression, "returnByValue": true });
        let result = self.call("Runtime.evaluate", &params);
        assert!(result["exceptionDetails"].is_null(), "{expression}: {result}");
        result["result"]["value"].clone()
    }

    /// Waits until an expression is true in the page. Elements that it uses may still be missing.
    pub(crate) fn until(&mut self, what: &str, expression: &str) {
        let deadline = Instant::now() + BOUND;
        let body = format!("try {{ return {expression} }} catch {{ return false }}");
        let guarded = format!("(() => {{ {body} }})()");
        while self.eval(&guarded) != true {
            if Instant::now() > deadline {
                let text = self.eval("document.body.innerText");
                panic!("the page does not show {what}: {text}\n{:#?}", self.errors);
            }
            thread::sleep(Duration::from_millis(50));
        }
    }

    /// Clicks on the centre of an element, once.
    ///
    /// An update of the page can move the element while we aim, so a click that misses is kept from
    /// the page and repeated.
    pub(crate) fn click(&mut self, element: &str) {
        let aim = format!(
            "(() => {{ const element = {element}; element.scrollIntoView({{ block: 'center' }}); \
             window.isHit = false; \
             document.addEventListener('click', (click) => {{ \
                 window.isHit = element.contains(click.target); \
                 if (!window.isHit) click.stopImmediatePropagation(); \
             }}, {{ capture: true, once: true }}); \
             const box = element.getBoundingClientRect(); \
             return [box.x + box.width / 2, box.y + box.height / 2]; }})()"
        );
        let deadline = Instant::now() + BOUND;
        loop {
            let at = self.eval(&aim);
            for kind in ["mousePressed", "mouseReleased"] {
                let event = json!({
                    "type": kind, "x": at[0], "y": at[1], "button": "left", "clickCount": 1
                });
                self.call("Input.dispatchMouseEvent", &event);
            }
            if self.eval("window.isHit") == true {
                return;
            }
            assert!(Instant::now() < deadline, "no click reaches {element}");
        }
    }

    /// Takes a screenshot in a window of this size, and checks that the page fits.
    ///
    /// The screenshot is saved in the directory that `MEMBERLIST_SCREENSHOTS` names, if it is set.
    pub(crate) fn screenshot(&mut self, name: &str, (width, height): (u32, u32), scheme: &str) {
        let mobile = width < 600;
        let size = json!({
            "width": width, "height": height, "deviceScaleFactor": 1, "mobile": mobile
        });
        self.call("Emulation.setDeviceMetricsOverride", &size);
        let feature = json!({ "name": "prefers-color-scheme", "value": scheme });
        self.call("Emulation.setEmulatedMedia", &json!({ "features": [feature] }));
        self.eval("window.scrollTo(0, 0)");
        let fits = "document.documentElement.scrollWidth <= window.innerWidth";
        assert_eq!(self.eval(fits), true, "{name} is wider than the window");
        let shot = self.call("Page.captureScreenshot", &json!({ "format": "png" }));
        let png = BASE64_STANDARD.decode(shot["data"].as_str().unwrap()).unwrap();
        assert!(png.starts_with(b"\x89PNG") && png.len() > 5000, "{name}: {} bytes", png.len());
        if let Some(dir) = std::env::var_os("MEMBERLIST_SCREENSHOTS") {
            std::fs::write(PathBuf::from(dir).join(format!("{name}.png")), png).unwrap();
        }
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // The browser may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns the address at which the browser listens. Its later output is read and discarded.
fn debugging_url(child: &mut Child) -> String {
    let output = BufReader::new(child.stderr.take().unwrap());
    let (sender, receiver) = channel();
    thread::spawn(move || {
        let mut other_lines = Vec::new();
        for line in output.lines().map_while(Result::ok) {
            match line.strip_prefix("DevTools listening on ") {
                // The receiver takes only one address, and may be gone.
                Some(url) => drop(sender.send(Ok(url.to_owned()))),
                None if other_lines.len() < 100 => other_lines.push(line),
                None => {}
            }
        }
        drop(sender.send(Err(other_lines)));
    });
    match receiver.recv_timeout(BOUND) {
        Ok(Ok(url)) => url,
        failed => panic!("the browser does not listen: {failed:?}"),
    }
}
