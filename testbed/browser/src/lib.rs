//! Drives headless Chromium through chromedriver, for the tests and benchmarks of the console.
//!
//! Controls are found by their labels, as a user finds them. Every action waits for its control,
//! and then for the page to settle. This is a crate of its own so that `cargo x` does not compile
//! it.

use std::path::Path;
use std::process::Command;
use std::{env, fs};

use anyhow::{Context, Result, ensure};
use fantoccini::actions::{InputSource, KeyAction, KeyActions};
use fantoccini::elements::Element;
pub use fantoccini::key::Key;
use fantoccini::{Client, ClientBuilder};
use hyper_util::client::legacy::connect::HttpConnector;
use serde_json::{Value, json};
use tidewire_testbed::admission::Fixture;
use tidewire_testbed::process::Process;
use tidewire_testbed::scratch::Scratch;
use tidewire_testbed::servers::{free_port, http};
use tidewire_testbed::{tools, wait};
use tokio::runtime::Runtime;

/// Defines the functions that the scripts below call.
const PRELUDE: &str = include_str!("prelude.js");
/// The key under which WebDriver returns an element.
const ELEMENT_KEY: &str = "element-6066-11e4-a52e-4f735466cecf";
const LAPTOP_WIDTH: u32 = 1360;
/// The widths of a phone and of a laptop, in pixels.
const WIDTHS: [u32; 2] = [390, LAPTOP_WIDTH];
const HEIGHT: u64 = 700;
const SCREENSHOT_HEIGHT_MAX: u64 = 2_400;

/// A browser with one window. Dropping it stops Chromium.
#[derive(Debug)]
pub struct Browser {
    client: Client,
    runtime: Runtime,
    /// Where chromedriver takes commands of the Chrome DevTools Protocol.
    devtools_url: String,
    _driver: Process,
    _folder: Scratch,
}

impl Browser {
    /// Starts Chromium. It accepts any certificate, and resolves only `localhost`.
    pub fn start() -> Result<Self> {
        Fixture::Heavy.declare();
        let folder = Scratch::new("browser-")?;
        let port = free_port()?;

        let mut command = tools::require("chromedriver", "apt install chromium-driver")?;
        let is_root = rustix::process::geteuid().is_root();
        if is_root {
            // Chromium would raise its own priority, and starve the servers of all tests.
            let chromedriver = command.get_program().to_owned();
            command = Command::new("setpriv");
            command.args(["--bounding-set=-sys_nice", "--inh-caps=-sys_nice"]).arg(chromedriver);
        }
        command.arg(format!("--port={port}")).env("TMPDIR", folder.path());
        let mut driver =
            Process::spawn("chromedriver", &mut command, &folder.path().join("chromedriver.log"))?;
        driver.wait_ready(wait::TIMEOUT, || {
            std::net::TcpStream::connect(("127.0.0.1", port)).is_ok()
        })?;

        let mut arguments = vec![
            "--headless",
            "--window-size=1360,1000",
            "--disable-gpu",
            "--hide-scrollbars",
            // The spinner would be redrawn in software for as long as a page waits.
            "--force-prefers-reduced-motion",
            "--disable-dev-shm-usage",
            "--disable-background-networking",
            "--disable-component-update",
            "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE localhost, EXCLUDE 127.0.0.1",
            // Chromium then exits with chromedriver, even if that is killed.
            "--remote-debugging-pipe",
        ];
        if is_root {
            // Chromium's sandbox does not work for root.
            arguments.push("--no-sandbox");
        }
        let capabilities = [
            ("goog:chromeOptions".to_owned(), json!({"args": arguments})),
            ("acceptInsecureCerts".to_owned(), json!(true)),
        ];

        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let mut builder = ClientBuilder::new(HttpConnector::new());
        builder.capabilities(capabilities.into_iter().collect());
        let client = runtime.block_on(builder.connect(&format!("http://127.0.0.1:{port}")))?;
        let session = runtime.block_on(client.session_id())?.context("no WebDriver session")?;
        let devtools_url = format!("http://127.0.0.1:{port}/session/{session}/goog/cdp/execute");
        Ok(Self { client, runtime, devtools_url, _driver: driver, _folder: folder })
    }

    /// Opens a URL. Like all methods below, fails with the page's text if the step is not possible
    /// in time.
    pub fn open(&self, url: &str) -> Result<()> {
        self.runtime.block_on(self.client.goto(url))?;
        self.settle()
    }

    /// Presses the browser's Back button.
    pub fn back(&self) -> Result<()> {
        self.runtime.block_on(self.client.back())?;
        self.settle()
    }

    /// Clicks a button, link, checkbox or radio button.
    pub fn click(&self, label: &str) -> Result<()> {
        self.act(label, async |control| control.click().await)
    }

    /// Replaces the text of a field.
    pub fn fill(&self, label: &str, text: &str) -> Result<()> {
        // The null key releases Control.
        let keys = format!("{}a{}{}{text}", Key::Control, Key::Null, Key::Backspace);
        self.act(label, async |control| control.send_keys(&keys).await)
    }

    /// Chooses the option of a `select` with the given value.
    pub fn select(&self, label: &str, value: &str) -> Result<()> {
        self.act(label, async |control| control.select_by_value(value).await)?;
        // Unlike a user's choice, that of WebDriver causes no `input` event.
        let script = "control(arguments[0]).dispatchEvent(new Event('input', {bubbles: true}))";
        self.run(script, &[label]).map(drop)
    }

    /// Types on the keyboard, wherever the focus is.
    pub fn press(&self, keys: &str) -> Result<()> {
        let strokes =
            keys.chars().flat_map(|value| [KeyAction::Down { value }, KeyAction::Up { value }]);
        let actions = strokes.fold(KeyActions::new("keyboard".to_owned()), InputSource::then);
        self.runtime.block_on(self.client.perform_actions(actions))?;
        self.settle()
    }

    /// Returns the value of a field.
    pub fn value(&self, label: &str) -> Result<String> {
        let value = self.run("return control(arguments[0]).value", &[label])?;
        value.as_str().map(str::to_owned).context("the control has no value")
    }

    /// Whether the page has a visible, enabled control with this label.
    pub fn offers(&self, label: &str) -> Result<bool> {
        Ok(self.run("return Boolean(control(arguments[0]))", &[label])? == true)
    }

    /// Returns the visible text of the first element that matches a CSS selector, if any.
    pub fn text(&self, selector: &str) -> Result<String> {
        let script = "const it = document.querySelector(arguments[0]); \
                      return it?.checkVisibility() ? it.innerText : ''";
        Ok(self.run(script, &[selector])?.as_str().unwrap_or_default().to_owned())
    }

    /// Waits until an element's visible text contains `text`.
    pub fn wait_for(&self, selector: &str, text: &str) -> Result<()> {
        self.until(&format!("{text:?} in {selector}"), || Ok(self.text(selector)?.contains(text)))
    }

    /// Waits until `condition` holds. Its errors count as false, because the page may be changing.
    pub fn until(&self, awaited: &str, condition: impl Fn() -> Result<bool>) -> Result<()> {
        wait::until(&format!("the page has {awaited}"), condition)
            .with_context(|| self.text("body").unwrap_or_default())
    }

    /// Runs the body of a JavaScript function in the page, and awaits its result.
    pub fn run(&self, script: &str, arguments: &[&str]) -> Result<Value> {
        let arguments = arguments.iter().map(|it| json!(it)).collect();
        Ok(self
            .runtime
            .block_on(self.client.execute(&format!("{PRELUDE}\n{script}"), arguments))?)
    }

    /// Checks, at each width, that every control has a label, that every ID is unique and that the
    /// page does not scroll sideways. If `TIDEWIRE_SCREENSHOTS` names a directory, first saves the
    /// page there in both themes. If `TIDEWIRE_AXE` names the script of axe-core, also checks its
    /// rules.
    pub fn inspect(&self, name: &str) -> Result<()> {
        let mut checks = vec!["return [...defects(), ...overflow()]".to_owned()];
        if let Some(axe) = env::var_os("TIDEWIRE_AXE") {
            checks.push(fs::read_to_string(axe)? + ";\nreturn violations(window.axe)");
        }

        self.at_each_width(|width| {
            if let Some(folder) = env::var_os("TIDEWIRE_SCREENSHOTS") {
                self.save_screenshots(Path::new(&folder), name, width)?;
            }
            for script in &checks {
                let findings = self.run(script, &[])?;
                ensure!(findings == json!([]), "{name} at {width} px: {findings}");
            }
            Ok(())
        })
    }

    /// Calls `check` while the page is 390 pixels wide, and again while it is 1,360 pixels wide.
    pub fn at_each_width(&self, check: impl Fn(u32) -> Result<()>) -> Result<()> {
        for width in WIDTHS {
            self.set_viewport(width, HEIGHT)?;
            check(width)?;
        }
        self.devtools("Emulation.clearDeviceMetricsOverride", &json!({}))
    }

    /// Saves the whole page as a PNG file, in the light theme and at the width of a laptop.
    pub fn save_picture(&self, file: &Path) -> Result<()> {
        self.set_viewport(LAPTOP_WIDTH, HEIGHT)?;
        self.save_screenshot(file, "light", LAPTOP_WIDTH)?;
        self.devtools("Emulation.clearDeviceMetricsOverride", &json!({}))
    }

    fn save_screenshots(&self, folder: &Path, name: &str, width: u32) -> Result<()> {
        for theme in ["dark", "light"] {
            let file = folder.join(format!("{name}-{theme}-{width}.png"));
            self.save_screenshot(&file, theme, width)?;
        }
        Ok(())
    }

    fn save_screenshot(&self, file: &Path, theme: &str, width: u32) -> Result<()> {
        let height = self.run("return document.documentElement.scrollHeight", &[])?;
        let height = height.as_u64().context("the page has no height")?;
        self.set_viewport(width, height.min(SCREENSHOT_HEIGHT_MAX))?;

        self.run("document.documentElement.dataset.theme = arguments[0]", &[theme])?;
        let image = self.runtime.block_on(self.client.screenshot())?;
        Ok(fs::write(file, image)?)
    }

    /// Emulates the size, because a window may have a minimum width that exceeds a phone's.
    fn set_viewport(&self, width: u32, height: u64) -> Result<()> {
        let metrics =
            json!({"width": width, "height": height, "deviceScaleFactor": 1, "mobile": false});
        self.devtools("Emulation.setDeviceMetricsOverride", &metrics)?;
        self.until(&format!("a width of {width} px"), || {
            Ok(self.run("return innerWidth", &[])? == width)
        })
    }

    fn devtools(&self, command: &str, parameters: &Value) -> Result<()> {
        let body = json!({"cmd": command, "params": parameters});
        http("POST", &self.devtools_url, &body.to_string()).map(drop)
    }

    fn act<E>(&self, label: &str, action: impl AsyncFn(Element) -> Result<(), E>) -> Result<()>
    where
        anyhow::Error: From<E>,
    {
        self.until(&format!("control {label:?}"), || {
            let found = self.run("return control(arguments[0])", &[label])?;
            let Some(id) = found[ELEMENT_KEY].as_str() else { return Ok(false) };
            let control = Element::from_element_id(self.client.clone(), id.to_owned().into());
            self.runtime.block_on(action(control))?;
            Ok(true)
        })?;
        self.settle()
    }

    fn settle(&self) -> Result<()> {
        let script = "return document.readyState === 'complete' && !document.body.ariaBusy";
        self.until("end of loading", || Ok(self.run(script, &[])? == true))
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // If this fails, Chromium exits when chromedriver is killed.
        drop(self.runtime.block_on(self.client.clone().close()));
    }
}
