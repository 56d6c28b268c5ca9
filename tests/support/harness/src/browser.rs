//! Headless Chromium, driven through ChromeDriver (W3C WebDriver).

use crate::error::{ErrorContext, HarnessError, Result};
use crate::folder::Folder;
use crate::ports;
use crate::process::{LOOK_EVERY, Process};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddrV4, TcpStream};
use std::process::Command;
use std::time::{Duration, Instant};

/// Keys of the keyboard, as WebDriver names them.
pub const TAB: &str = "\u{e004}";
pub const ENTER: &str = "\u{e007}";

const ELEMENT: &str = "element-6066-11e4-a52e-4f735466cecf";
const WITHIN: Duration = Duration::from_secs(60);

/// Sends one HTTP request, whose `head` has no last line break. Returns the head and the body of the answer.
pub fn send_http_request(to: SocketAddrV4, head: &str, body: &str) -> Result<(String, String)> {
    let mut stream = TcpStream::connect(to)?;
    stream.set_read_timeout(Some(WITHIN))?;
    write!(stream, "{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len())?;
    let (mut stream, mut head) = (BufReader::new(stream), String::new());
    while !head.ends_with("\r\n\r\n") {
        (stream.read_line(&mut head)? > 0).then_some(()).context("the answer is cut off")?;
    }
    let length = head.lines().find_map(|line| line.to_lowercase().strip_prefix("content-length:")?.trim().parse().ok());
    let mut body = String::new();
    stream.take(length.context("the answer has no length")?).read_to_string(&mut body)?;
    Ok((head, body))
}

/// One window. Dropping it ends the browser.
pub struct Browser {
    driver: Process,
    address: SocketAddrV4,
    session: String,
}

impl Browser {
    /// `scripts`: whether pages may run JavaScript.
    pub fn start(folder: &Folder, scripts: bool) -> Result<Browser> {
        let (address, mut command) = (ports::free()?, Command::new("chromedriver"));
        command.arg(format!("--port={}", address.port())).env("HOME", folder.path());
        let mut browser =
            Browser { driver: Process::start(folder, "chromedriver", &mut command)?, address, session: String::new() };
        wait_until("ChromeDriver listens", || TcpStream::connect(address).is_ok())?;
        // It resolves no name, so that nothing leaves this machine.
        let quiet = "--headless --disable-gpu --disable-quic --no-first-run --disable-background-networking --disable-component-update --disable-sync";
        let mut args: Vec<String> = quiet.split(' ').map(String::from).collect();
        args.push("--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1".into());
        args.push(format!("--user-data-dir={}", folder.join(format!("chromium-{}", address.port())).display()));
        // Chromium does not start as root with its sandbox.
        args.extend(rustix::process::geteuid().is_root().then(|| "--no-sandbox".into()));
        let prefs = json!({ "profile.managed_default_content_settings.javascript": if scripts { 1 } else { 2 } });
        let options =
            json!({ "capabilities": { "alwaysMatch": { "goog:chromeOptions": { "args": args, "prefs": prefs } } } });
        browser.session =
            format!("/{}", browser.call_webdriver("POST", "", options)?["sessionId"].as_str().context("no session")?);
        Ok(browser)
    }

    fn call_webdriver(&self, method: &str, path: &str, body: Value) -> Result<Value> {
        let head = format!("{method} /session{}{path} HTTP/1.1\r\nHost: {}", self.session, self.address);
        let (head, answer) =
            send_http_request(self.address, &head, &if body.is_null() { String::new() } else { body.to_string() })?;
        let value = serde_json::from_str::<Value>(&answer)?["value"].take();
        if head.starts_with("HTTP/1.1 200") {
            Ok(value)
        } else {
            Err(HarnessError::new(format!("{path}: {}", value["message"])))
        }
    }

    /// Goes to an address, and waits for its page.
    pub fn go_to_url(&self, url: &str) -> Result<()> {
        self.call_webdriver("POST", "/url", json!({ "url": url })).map(drop)
    }

    /// The value of a JavaScript expression. This works also where the page's own scripts are off.
    pub fn evaluate_javascript(&self, expression: &str) -> Result<Value> {
        self.call_webdriver("POST", "/execute/sync", json!({ "script": format!("return {expression}"), "args": [] }))
    }

    /// The text that the page shows.
    pub fn page_text(&self) -> Result<String> {
        self.evaluate_javascript("document.body.innerText")?.as_str().map(str::to_owned).context("no text")
    }

    /// Waits until the page contains `expected`, and returns its text.
    pub fn wait_for_text(&self, expected: &str) -> Result<String> {
        let waited = wait_until(expected, || self.page_text().is_ok_and(|text| text.contains(expected)));
        waited.context(self.page_text()?).and_then(|()| self.page_text())
    }

    /// Presses a key for each character.
    pub fn press_keys(&self, keys: &str) -> Result<()> {
        let actions: Vec<Value> = keys
            .chars()
            .flat_map(|key| ["keyDown", "keyUp"].map(|kind| json!({ "type": kind, "value": key })))
            .collect();
        self.call_webdriver(
            "POST",
            "/actions",
            json!({ "actions": [{ "type": "key", "id": "keyboard", "actions": actions }] }),
        )
        .map(drop)
    }

    /// Presses Tab until the element that a screen reader calls `name` has the focus.
    pub fn tab_to(&self, name: &str) -> Result<()> {
        for _ in 0..60 {
            self.press_keys(TAB)?;
            let focused = self.call_webdriver("GET", "/element/active", Value::Null)?;
            let path = format!("/element/{}/computedlabel", focused[ELEMENT].as_str().unwrap_or_default());
            if self.call_webdriver("GET", &path, Value::Null)?.as_str().is_some_and(|label| label.trim() == name) {
                return Ok(());
            }
        }
        Err(HarnessError::new(format!("Tab does not reach {name:?} on this page:\n{}", self.page_text()?)))
    }

    /// The role and the name of everything that a screen reader finds on the page.
    pub fn accessibility_tree(&self) -> Result<Vec<(String, String)>> {
        let tree = self.call_webdriver(
            "POST",
            "/goog/cdp/execute",
            json!({ "cmd": "Accessibility.getFullAXTree", "params": {} }),
        )?;
        let nodes = tree["nodes"].as_array().context("no tree")?.iter().filter(|node| node["ignored"] == false);
        let text_of = |value: &Value| value["value"].as_str().unwrap_or_default().to_owned();
        Ok(nodes.map(|node| (text_of(&node["role"]), text_of(&node["name"]))).collect())
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // If these fail, the folder's cleanup process kills the browser.
        self.call_webdriver("DELETE", "", Value::Null).ok();
        self.driver.kill().ok();
    }
}

/// Polls until `condition` is true. Fails after `WITHIN`.
pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) -> Result<()> {
    let began = Instant::now();
    while !condition() {
        (began.elapsed() < WITHIN).then_some(()).context(format!("timed out waiting until: {what}"))?;
        std::thread::sleep(5 * LOOK_EVERY);
    }
    Ok(())
}
