//! Chromium without a window, driven over the WebDriver protocol: JSON over HTTP.

use super::http::head;
use super::{DEADLINE, Program, ReservedPort, eventually};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::process::Command;

/// The key under which the protocol names elements.
const ELEMENT: &str = "element-6066-11e4-a52e-4f735466cecf";

/// Ends with its driver when it is dropped.
pub struct Browser {
    _driver: Program,
    address: String,
    session: String,
}

impl Browser {
    pub async fn start() -> Browser {
        // With `--port=0` the driver takes a port that is free for IPv6, and exits if that port is in use for IPv4.
        let reserved = ReservedPort::new();
        let port = reserved.address().port();
        let mut driver = Program::start(Command::new("chromedriver").arg(format!("--port={port}")));
        while !driver.line().await.contains("started successfully") {}
        // Through the pipe, Chromium notices when the driver is gone.
        let mut flags =
            vec!["--headless=new", "--remote-debugging-pipe", "--hide-scrollbars", "--disable-gpu", "--disable-quic"];
        flags.extend([
            "--no-first-run",
            "--disable-background-networking",
            "--disable-component-update",
            "--disable-sync",
        ]);
        if std::fs::metadata("/proc/self").unwrap().uid() == 0 {
            flags.push("--no-sandbox");
        }
        let options = json!({ "goog:chromeOptions": { "args": flags }, "goog:loggingPrefs": { "browser": "ALL" } });
        let mut browser = Browser { _driver: driver, address: format!("127.0.0.1:{port}"), session: String::new() };
        let made = browser.call("/session", json!({ "capabilities": { "alwaysMatch": options } })).await.unwrap();
        browser.session = format!("/session/{}", made["sessionId"].as_str().unwrap());
        browser
    }

    /// Sends a command to the driver. Returns its reply, or the error's name and message.
    async fn call(&self, path: &str, body: Value) -> Result<Value, String> {
        let (path, body) = (format!("{}{path}", self.session), body.to_string());
        let reply = tokio::time::timeout(DEADLINE, post(&self.address, &path, &body)).await;
        let reply = reply.unwrap_or_else(|_| panic!("the browser does not answer {path} {body}")).unwrap();
        let value = reply["value"].clone();
        match value.get("error") {
            Some(error) => Err(format!("{error} {}", value["message"])),
            None => Ok(value),
        }
    }

    pub async fn open(&self, address: &str) {
        self.call("/url", json!({ "url": address })).await.unwrap();
    }

    pub async fn reload(&self) {
        self.call("/refresh", json!({})).await.unwrap();
    }

    pub async fn back(&self) {
        self.call("/back", json!({})).await.unwrap();
    }

    /// Runs the body of a function, and returns what it returns. A promise is waited for.
    pub async fn run(&self, script: &str) -> Value {
        self.call("/execute/sync", json!({ "script": script, "args": [] })).await.unwrap()
    }

    /// Clicks what a CSS selector finds first, or what has the text of a link. The page may be replaced meanwhile.
    pub async fn click(&self, how: &str, what: &str) {
        eventually(&format!("{what} can be clicked"), async || {
            let found = self.call("/element", json!({ "using": how, "value": what })).await.ok()?;
            let element = found[ELEMENT].as_str()?;
            self.call(&format!("/element/{element}/click"), json!({})).await.ok()
        })
        .await;
    }

    /// The text of the page's heading.
    pub async fn heading(&self) -> String {
        self.run("return document.querySelector('h1').textContent").await.as_str().unwrap().to_owned()
    }

    /// Waits for a page whose heading starts with this text: a click may return before the next page is loaded.
    pub async fn shows(&self, heading: &str) {
        let script = json!({ "script": "return document.querySelector('h1')?.textContent", "args": [] });
        eventually(&format!("the page's heading starts with {heading:?}"), async || {
            self.call("/execute/sync", script.clone()).await.ok()?.as_str()?.starts_with(heading).then_some(())
        })
        .await;
    }

    /// Presses a key as the reader does.
    pub async fn press(&self, key: &str) {
        let steps = ["keyDown", "keyUp"].map(|kind| json!({ "type": kind, "value": key }));
        let keys = json!({ "actions": [{ "type": "key", "id": "keys", "actions": steps }] });
        self.call("/actions", keys).await.unwrap();
    }

    /// Sends a command of Chromium's own protocol.
    pub async fn devtools(&self, command: &str, parameters: Value) -> Value {
        self.call("/goog/cdp/execute", json!({ "cmd": command, "params": parameters })).await.unwrap()
    }

    pub async fn set_width(&self, pixels: u32) {
        let size = json!({ "width": pixels, "height": 900, "deviceScaleFactor": 1, "mobile": false });
        self.devtools("Emulation.setDeviceMetricsOverride", size).await;
    }

    pub async fn set_scheme(&self, scheme: &str) {
        let feature = json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] });
        self.devtools("Emulation.setEmulatedMedia", feature).await;
    }

    /// Saves a picture of the whole page.
    pub async fn picture(&self, path: &Path) {
        let shot = self.devtools("Page.captureScreenshot", json!({ "captureBeyondViewport": true })).await;
        std::fs::write(path, BASE64_STANDARD.decode(shot["data"].as_str().unwrap()).unwrap()).unwrap();
    }

    /// What the pages complained about since the last call, such as scripts that their policy forbids.
    pub async fn complaints(&self) -> Vec<String> {
        let log = self.call("/se/log", json!({ "type": "browser" })).await.unwrap();
        log.as_array().unwrap().iter().map(|entry| entry["message"].to_string()).collect()
    }
}

/// The driver keeps connections open, whatever is asked.
async fn post(address: &str, path: &str, body: &str) -> std::io::Result<Value> {
    let mut stream = BufReader::new(TcpStream::connect(address).await?);
    let head = head(address, "POST", path, &["Content-Type: application/json"], body.len());
    stream.write_all(format!("{head}{body}").as_bytes()).await?;
    let (mut length, mut line) = (0, String::new());
    while stream.read_line(&mut line).await? > 2 {
        if let Some(value) = line.to_ascii_lowercase().strip_prefix("content-length:") {
            length = value.trim().parse().unwrap();
        }
        line.clear();
    }
    let mut reply = vec![0; length];
    stream.read_exact(&mut reply).await?;
    Ok(serde_json::from_slice(&reply)?)
}
