//! A real Redis or etcd, to import from it or to compare with it.

use crate::playground::await_condition;
use crate::ports::free_address;
use anyhow::{Context, Result};
use std::process::{Child, Command, Stdio};

/// It ends when this is dropped.
#[derive(Debug)]
pub struct OtherStore {
    pub address: String,
    child: Child,
    _directory: tempfile::TempDir,
}

impl OtherStore {
    /// # Errors
    /// If it is not installed, or does not start.
    pub fn redis() -> Result<OtherStore> {
        let address = free_address()?;
        OtherStore::start(
            "redis-server",
            &format!("--bind {} --protected-mode no", address.replace(':', " --port ")),
            address,
        )
    }

    /// # Errors
    /// If it is not installed, or does not start.
    pub fn etcd() -> Result<OtherStore> {
        OtherStore::etcd_with("")
    }

    /// # Errors
    /// As [`OtherStore::etcd`].
    pub fn etcd_with(flags: &str) -> Result<OtherStore> {
        let (address, peer) = (free_address()?, free_address()?);
        let arguments = format!(
            "--listen-client-urls http://{address} --advertise-client-urls http://{address} --listen-peer-urls http://{peer} {flags}"
        );
        OtherStore::start("etcd", &arguments, address)
    }

    fn start(program: &str, arguments: &str, address: String) -> Result<OtherStore> {
        let (directory, mut command) = (tempfile::tempdir()?, Command::new(program));
        command.args(arguments.split_whitespace()).current_dir(&directory).stdout(Stdio::null()).stderr(Stdio::null());
        let child = command
            .spawn()
            .with_context(|| format!("this test needs {program}; see docs/internals/contributing.md"))?;
        let store = OtherStore { address, child, _directory: directory };
        await_condition("the server listens", || Ok(std::net::TcpStream::connect(&store.address).is_ok()))?;
        Ok(store)
    }
}

impl Drop for OtherStore {
    fn drop(&mut self) {
        let _ended = self.child.kill().and_then(|()| self.child.wait());
    }
}
