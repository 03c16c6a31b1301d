//! A server that a test starts by hand, as an operator would.

use crate::playground::{Process, Role, await_condition, dhtctl};
use anyhow::{Result, ensure};
use std::process::{Child, Command, Stdio};
use tempfile::NamedTempFile;

/// Is killed when this is dropped.
#[derive(Debug)]
pub struct Server {
    child: Child,
    log: NamedTempFile,
}

impl Drop for Server {
    fn drop(&mut self) {
        if self.child.kill().is_ok() {
            // The process is gone either way.
            let _status = self.child.wait();
        }
    }
}

impl Server {
    /// Starts a server with the addresses and the directory of `process`. `variables` are added to its environment.
    ///
    /// # Errors
    /// If the process cannot be started.
    pub fn start(process: &Process, leaders: &[String], variables: &[(&str, &str)]) -> Result<Server> {
        let (program, variable) = match process.role {
            Role::Viewleader => ("viewleader", "DHT_PEERS"),
            Role::Storaged => ("storaged", "DHT_LEADERS"),
            Role::Etcd => anyhow::bail!("a front has no data directory"),
        };
        let log = NamedTempFile::new()?;
        let mut command = Command::new(dhtctl());
        command
            .args([program, "--listen", &process.grpc, "--http", &process.http, "--data-dir"])
            .arg(&process.data_dir);
        command.envs((!leaders.is_empty()).then(|| (variable, leaders.join(",")))).envs(variables.iter().copied());
        Ok(Server { child: command.stdin(Stdio::null()).stderr(log.reopen()?).spawn()?, log })
    }

    pub fn pid(&self) -> i32 {
        self.child.id().cast_signed()
    }

    /// What it has written to its standard error.
    pub fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// # Errors
    /// Unless the server ends with this exit code, and its last line has all of `words`.
    pub fn ensure_refused(mut self, code: i32, words: &[&str]) -> Result<()> {
        await_condition("the server has ended", || Ok(self.child.try_wait()?.is_some()))?;
        let (status, log) = (self.child.wait()?, self.log());
        let last_line = log.lines().last().unwrap_or_default();
        ensure!(status.code() == Some(code) && words.iter().all(|word| last_line.contains(word)), "{status}: {log}");
        Ok(())
    }
}
