//! A network of Linux network namespaces. Each server has its own namespace and address behind a router that can drop
//! packets between two servers. Needs root.
//!
//! ```text
//! clients  10.N.0.1 ──┐
//! server 1 10.N.1.2 ──┼── router (a namespace; a cut is a rule `from A to B blackhole`)
//! server 2 10.N.2.2 ──┘
//! ```
//!
//! Dropped packets are really lost, without any notice to the sender. All namespaces are deleted with the network,
//! including their links, routes and rules. Their names contain the process ID, so several runs can coexist.
//!
//! Slow and lossy links are not supported, because many kernels lack the necessary queueing discipline. Use proxies for
//! those.

use crate::error::Error;
use crate::random::Random;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

const PORT: u16 = 7000;
/// How many networks 10.N.0.0/16 to try.
const NETWORKS_TRIED: usize = 32;
const RULE_PREFERENCE: &str = "100";

/// The network. It is removed when this is dropped.
#[derive(Debug)]
pub(crate) struct Namespaces {
    /// The prefix of all names.
    prefix: String,
    network: u8,
    count: u8,
    /// The cut links, as (from, to) slots.
    cut: Mutex<BTreeSet<(usize, usize)>>,
}

impl Namespaces {
    /// Creates the network with `count` namespaces.
    ///
    /// # Errors
    /// [`Error::Machine`] if the process is not root, `ip` is not installed, or the kernel does not support namespaces.
    pub(crate) fn new(count: u8, random: &mut Random) -> Result<Namespaces, Error> {
        let root = rustix::process::geteuid().is_root();
        let refused = |why: &str| Error::machine("create network namespaces")(std::io::Error::other(why.to_owned()));
        if !root {
            return Err(refused("this needs root; run as root, or without --netns"));
        }
        let taken = ip(&["route", "show"])?;
        let mut tried = (0..NETWORKS_TRIED).map(|_| 64 + random.below(128) as u8);
        let free = tried.find(|network| !taken.contains(&format!("10.{network}.")));
        let network = free.ok_or_else(|| refused("no network 10.x.0.0/16 is free"))?;
        // From here on, dropping this value removes everything that has been created.
        let made = Namespaces { prefix: prefix(), network, count, cut: Mutex::default() };
        made.make_router()?;
        (0..made.count).try_for_each(|index| made.make(index))?;
        Ok(made)
    }

    /// The address of the server in a slot.
    pub(crate) fn address(&self, index: usize) -> SocketAddr {
        SocketAddr::from((Ipv4Addr::new(10, self.network, index as u8 + 1, 2), PORT))
    }

    /// The name of a slot's namespace.
    pub(crate) fn name(&self, index: usize) -> String {
        format!("{}-{}", self.prefix, index + 1)
    }

    /// Starts or stops dropping the packets from one slot to another.
    pub(crate) fn cut(&self, from: usize, to: usize, wanted: bool) -> Result<(), Error> {
        let mut cut = self.cut.lock();
        if cut.contains(&(from, to)) == wanted {
            return Ok(());
        }
        let (router, action) = (self.router(), if wanted { "add" } else { "del" });
        let (source, target) = (self.address(from).ip().to_string(), self.address(to).ip().to_string());
        let rule = ["rule", action, "pref", RULE_PREFERENCE, "from", &source, "to", &target, "blackhole"];
        ip(&[&["-n", router.as_str()], rule.as_slice()].concat())?;
        match wanted {
            true => cut.insert((from, to)),
            false => cut.remove(&(from, to)),
        };
        Ok(())
    }

    /// The number of packets that the router has dropped so far.
    pub(crate) fn lost(&self) -> Result<u64, Error> {
        let counters = ip(&["netns", "exec", &self.router(), "cat", "/proc/net/snmp"])?;
        let mut lines = counters.lines().filter(|line| line.starts_with("Ip: "));
        let (names, values) = (lines.next().unwrap_or_default(), lines.next().unwrap_or_default());
        let value = |wanted: &str| -> u64 {
            let mut pairs = names.split(' ').zip(values.split(' '));
            pairs.find(|(name, _)| *name == wanted).and_then(|(_, value)| value.parse().ok()).unwrap_or(0)
        };
        Ok(value("InReceives").saturating_sub(value("ForwDatagrams") + value("InDelivers")))
    }

    fn router(&self) -> String {
        format!("{}-r", self.prefix)
    }

    fn make_router(&self) -> Result<(), Error> {
        let (router, network) = (self.router(), self.network);
        let (here, there) = (format!("{}h", self.prefix), format!("{}r", self.prefix));
        ip(&["netns", "add", &router])?;
        ip(&["netns", "exec", &router, "sysctl", "-qw", "net.ipv4.ip_forward=1"])?;
        ip(&["-n", &router, "link", "set", "lo", "up"])?;
        ip(&["link", "add", &here, "type", "veth", "peer", "name", &there, "netns", &router])?;
        ip(&["addr", "add", &format!("10.{network}.0.1/24"), "dev", &here])?;
        ip(&["link", "set", &here, "up"])?;
        ip(&["-n", &router, "addr", "add", &format!("10.{network}.0.2/24"), "dev", &there])?;
        ip(&["-n", &router, "link", "set", &there, "up"])?;
        let all = format!("10.{network}.0.0/16");
        ip(&["route", "add", &all, "via", &format!("10.{network}.0.2")]).map(|_| ())
    }

    fn make(&self, index: u8) -> Result<(), Error> {
        let (router, network, subnet) = (self.router(), self.network, index + 1);
        let (name, port) = (self.name(index.into()), format!("p{subnet}"));
        ip(&["netns", "add", &name])?;
        ip(&["-n", &name, "link", "set", "lo", "up"])?;
        ip(&["-n", &router, "link", "add", &port, "type", "veth", "peer", "name", "eth0", "netns", &name])?;
        ip(&["-n", &router, "addr", "add", &format!("10.{network}.{subnet}.1/24"), "dev", &port])?;
        ip(&["-n", &router, "link", "set", &port, "up"])?;
        ip(&["-n", &name, "addr", "add", &format!("10.{network}.{subnet}.2/24"), "dev", "eth0"])?;
        ip(&["-n", &name, "link", "set", "eth0", "up"])?;
        ip(&["-n", &name, "route", "add", "default", "via", &format!("10.{network}.{subnet}.1")]).map(|_| ())
    }
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        delete_all();
    }
}

/// The prefix of all names of this process.
fn prefix() -> String {
    format!("dc{}", std::process::id())
}

/// Deletes all namespaces and links of this process.
pub(crate) fn delete_all() {
    let prefix = prefix();
    // Without `ip` there cannot be any.
    let names = ip(&["netns", "list"]).unwrap_or_default();
    let names = names.lines().filter_map(|line| line.split(' ').next());
    for name in names.filter(|name| name.starts_with(&format!("{prefix}-"))) {
        // Fails if the namespace has just been deleted elsewhere.
        let _gone = ip(&["netns", "del", name]);
    }
    // Fails if the link has already disappeared with the namespace at its other end.
    let _gone = ip(&["link", "del", &format!("{prefix}h")]);
}

/// Runs `ip` and returns its output.
fn ip(arguments: &[&str]) -> Result<String, Error> {
    let action = || format!("run `ip {}`", arguments.join(" "));
    let output = Command::new("ip")
        .args(arguments)
        .stdin(Stdio::null())
        // Ctrl-C should only reach the harness, which still needs `ip` to clean up.
        .process_group(0)
        .output()
        .map_err(|error| Error::machine(action())(error))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let message = daemon::exit::one_line(&String::from_utf8_lossy(&output.stderr));
    Err(Error::Machine { action: action(), why: message })
}
