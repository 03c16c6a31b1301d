//! A headless Chromium, for tests of the web console. Its driver speaks WebDriver: JSON over HTTP.

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);
const PATIENCE: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// It ends when this is dropped.
#[derive(Debug)]
pub struct Browser {
    driver: Child,
    port: u16,
    session: String,
    _profile: tempfile::TempDir,
}

impl Browser {
    /// # Errors
    /// If Chromium or its driver is not installed, or does not start.
    pub fn start() -> Result<Browser> {
        let mut driver = match Command::new("chromedriver").arg("--port=0").stdout(Stdio::piped()).spawn() {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                bail!("this test needs a browser; install it: apt-get install chromium chromium-driver")
            }
            driver => driver?,
        };
        let output = BufReader::new(driver.stdout.take().context("stdout is piped")?);
        let port = output.lines().map_while(Result::ok).find_map(|line| {
            let (_, port) = line.split_once("started successfully on port ")?;
            port.trim_end_matches('.').parse().ok()
        });
        let profile = tempfile::tempdir()?;
        let port = port.context("chromedriver names its port")?;
        let mut browser = Browser { driver, port, session: "/session".to_owned(), _profile: profile };
        let mut flags = vec![
            "--headless".to_owned(),
            "--disable-gpu".to_owned(),
            "--disable-quic".to_owned(),
            "--no-first-run".to_owned(),
            "--disable-background-networking".to_owned(),
            "--disable-component-update".to_owned(),
            "--disable-sync".to_owned(),
            format!("--user-data-dir={}", browser._profile.path().display()),
        ];
        // Chromium's sandbox refuses to work for root, as whom tests often run in containers.
        if is_root() {
            flags.push("--no-sandbox".to_owned());
        }
        let wanted = json!({ "capabilities": { "alwaysMatch": { "goog:chromeOptions": { "args": flags } } } });
        let created = browser.ask("POST", "", &wanted).context("Chromium does not start")?;
        browser.session = format!("/session/{}", created["sessionId"].as_str().context("a session has an ID")?);
        Ok(browser)
    }

    /// Opens a page, and waits until it is loaded.
    ///
    /// # Errors
    /// If it can't be loaded.
    pub fn open(&self, url: &str) -> Result<()> {
        self.ask("POST", "/url", &json!({ "url": url })).map(drop)
    }

    /// Gives pages this width, in CSS pixels.
    ///
    /// # Errors
    /// If Chromium refuses it.
    pub fn set_width(&self, width: u32) -> Result<()> {
        let size = json!({ "width": width, "height": 1000, "deviceScaleFactor": 1, "mobile": false });
        let command = json!({ "cmd": "Emulation.setDeviceMetricsOverride", "params": size });
        self.ask("POST", "/goog/cdp/execute", &command).map(drop)
    }

    /// The value of a JavaScript expression in the page.
    ///
    /// # Errors
    /// If it fails.
    pub fn evaluate(&self, expression: &str) -> Result<Value> {
        self.ask("POST", "/execute/sync", &json!({ "script": format!("return {expression}"), "args": [] }))
    }

    /// Waits until the text of an element satisfies `wanted`. Returns how long that took.
    ///
    /// # Errors
    /// If that takes a minute.
    pub fn await_text(&self, selector: &str, wanted: impl Fn(&str) -> bool) -> Result<Duration> {
        let began = Instant::now();
        loop {
            let text = self.evaluate(&format!("document.querySelector({})?.textContent", json!(selector)))?;
            let text = text.as_str().unwrap_or_default();
            if wanted(text) {
                return Ok(began.elapsed());
            }
            ensure!(began.elapsed() < PATIENCE, "{selector} still contains {text:?}");
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    fn ask(&self, method: &str, path: &str, body: &Value) -> Result<Value> {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port))?;
        stream.set_read_timeout(Some(ANSWER_TIMEOUT))?;
        let (path, body) = (format!("{}{path}", self.session), body.to_string());
        let head = format!("{method} {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n", body.len());
        stream.write_all(format!("{head}{body}").as_bytes())?;
        let mut answer = BufReader::new(stream);
        let mut length = 0;
        loop {
            let mut line = String::new();
            answer.read_line(&mut line)?;
            match line.to_ascii_lowercase().trim_end().split_once(':') {
                Some(("content-length", value)) => length = value.trim().parse()?,
                Some(_) => {}
                // The first line, which says what the body says again.
                None if line.starts_with("HTTP/") => {}
                None => break,
            }
        }
        let mut content = vec![0; length];
        answer.read_exact(&mut content)?;
        let mut content: Value = serde_json::from_slice(&content)?;
        let value = content["value"].take();
        match value["error"].as_str() {
            Some(error) => bail!("{method} {path}: {error}: {}", value["message"].as_str().unwrap_or_default()),
            None => Ok(value),
        }
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // Ends Chromium. If that fails, Chromium notices that its driver is gone.
        let _failed = self.ask("DELETE", "", &json!({}));
        let _ended = self.driver.kill().and_then(|()| self.driver.wait());
    }
}

fn is_root() -> bool {
    use std::os::unix::fs::MetadataExt;
    std::fs::metadata("/proc/self").is_ok_and(|process| process.uid() == 0)
}
