//! Runs `receivers.py`: webhooks, and the SMTP server aiosmtpd.

use crate::wait::{PATIENCE, wait_for};
use crate::{Pool, Running};
use anyhow::Result;
use serde_json::Value;
use std::fs::{self, File};
use std::process::Command;

/// The SMTP password, and a part of every webhook's URL.
pub const SECRET: &str = "s3cret";

pub struct Receivers<'p> {
    pool: &'p Pool,
    _process: Running,
}

impl<'p> Receivers<'p> {
    pub fn start(pool: &'p Pool) -> Result<Self> {
        skip::require_tools("/usr/lib/python3/dist-packages/aiosmtpd openssl");
        let mut python = Command::new("/usr/bin/python3");
        python.args(["-c", include_str!("receivers.py")]).current_dir(pool.dir());
        python
            .stdout(File::create(pool.dir().join("received"))?)
            .stderr(File::create(pool.dir().join("receivers.log"))?);
        let receivers = Self { pool, _process: Running(python.spawn()?) };
        wait_for(PATIENCE, "the receivers listen, which needs python3-aiosmtpd", || {
            Ok(!receivers.lines().is_empty())
        })?;
        Ok(receivers)
    }

    fn lines(&self) -> Vec<Value> {
        let text = fs::read_to_string(self.path("received")).unwrap_or_default();
        text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
    }

    pub fn address(&self, server: &str) -> String {
        format!("127.0.0.1:{}", self.lines()[0][server])
    }

    pub fn path(&self, name: &str) -> String {
        self.pool.dir().join(name).display().to_string()
    }

    /// Writes a file and returns its path.
    pub fn file(&self, name: &str, text: &str) -> Result<String> {
        fs::write(self.path(name), text)?;
        Ok(self.path(name))
    }

    /// Returns a file with a webhook's URL, as saved on Windows.
    pub fn url_file(&self, scheme: &str, name: &str) -> Result<String> {
        self.file("url", &format!("\u{feff}{scheme}://{}/{name}?sig={SECRET}\r\n", self.address(scheme)))
    }

    /// Creates a channel for a webhook that responds with `status`.
    pub fn channel(&self, name: &str, format: &str, status: &str) -> Result<Value> {
        self.file(&format!("{name}.status"), status)?;
        let url = self.url_file("http", name)?;
        self.pool.run(&format!("notification create {name} --format {format} --url-file {url}"))
    }

    /// Returns the messages to a webhook or mail address, including rejected ones.
    pub fn messages(&self, to: &str) -> Vec<Value> {
        self.lines().into_iter().filter(|message| message["to"] == to).collect()
    }

    /// Returns the states of one alert that a JSON webhook has received.
    pub fn states(&self, to: &str, alert: &str, object: &str) -> Vec<Value> {
        let messages = self.messages(to);
        let alerts = messages.iter().filter_map(|message| message["body"]["alerts"].as_array()).flatten();
        alerts
            .filter(|it| it["alert"] == alert && it["object"] == object)
            .map(|it| it["state"].clone())
            .collect()
    }
}
