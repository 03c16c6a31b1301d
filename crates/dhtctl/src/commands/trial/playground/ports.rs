//! Chooses the playground's ports, and reserves them while it runs.
//!
//! A port that is free now may be taken a moment later: by another playground, or by the kernel for an outgoing
//! connection. That would keep a process from restarting. The playground therefore holds two things for each port:
//! - a lock on a file with the port's name, which keeps other playgrounds away;
//! - a socket that is bound to the port and does not listen. The kernel then uses the port for nothing else, but the
//!   playground's own process can still listen on it.

use super::cluster_file::{ClusterFile, Process, Role};
use super::flags::PlaygroundFlags;
use daemon::Failure;
use std::collections::BTreeSet;
use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::path::Path;
use tokio::net::TcpSocket;

/// The reserved ports. They become free when this value is dropped.
#[derive(Debug, Default)]
pub(super) struct Reservation {
    locks: Vec<File>,
    sockets: Vec<TcpSocket>,
}

/// The directory of the lock files. It ignores `TMPDIR`, because all playgrounds of a machine share its ports.
const LOCK_DIRECTORY: &str = "/tmp/ringleader-ports";

/// The first gRPC port and the first HTTP port of each program, and the first port for Redis clients.
#[derive(Clone, Copy)]
struct FirstPorts {
    viewleader: (u16, u16),
    storaged: (u16, u16),
    redis: u16,
}

/// The programs' default ports.
const DEFAULTS: FirstPorts = FirstPorts { viewleader: (39_000, 39_080), storaged: (38_000, 13_800), redis: 6379 };

/// etcd's usual port. A front serves gRPC and HTTP on the same one.
const ETCD_PORT: u16 = 2379;
const FRONTS: u16 = 2;

/// With --port-base, each kind of port begins this much after the one before.
const DISTANCE: u16 = 100;

/// How many ports are tried in a search for free ones.
const SEARCH_MAX: u16 = 2_000;

/// Plans a new cluster in `directory`. With --port-base, exactly these ports are used; otherwise the default ports, or
/// the next free ones.
pub(super) fn choose(flags: &PlaygroundFlags, directory: &Path) -> Result<(ClusterFile, Reservation), Failure> {
    let first = match flags.port_base {
        Some(base) => FirstPorts {
            viewleader: (base, base + DISTANCE),
            storaged: (base + 2 * DISTANCE, base + 3 * DISTANCE),
            redis: base + 4 * DISTANCE,
        },
        None => DEFAULTS,
    };
    let mut reservation = Reservation::default();
    let mut processes = Vec::new();
    for (role, count, (grpc, http)) in
        [(Role::Viewleader, flags.leaders, first.viewleader), (Role::Storaged, flags.storage, first.storaged)]
    {
        let (grpc, http) = match flags.port_base {
            Some(_) => ((grpc..).take(count.into()).collect(), (http..).take(count.into()).collect()),
            None => (reservation.next_free(grpc, count)?, reservation.next_free(http, count)?),
        };
        processes.extend(processes_of(role, &grpc, &http, directory));
    }
    let redis = match flags.port_base {
        Some(_) => (first.redis..).take(flags.storage.into()).collect(),
        None => reservation.next_free(first.redis, flags.storage)?,
    };
    for (node, port) in processes.iter_mut().filter(|process| process.role == Role::Storaged).zip(redis) {
        node.redis = Some(format!("127.0.0.1:{port}"));
    }
    let cluster = ClusterFile { processes };
    if flags.port_base.is_some() {
        reservation = reserve(&cluster)?;
    }
    Ok((cluster, reservation))
}

/// Reserves the ports of an existing cluster. Fails if one of them is in use.
pub(super) fn reserve(cluster: &ClusterFile) -> Result<Reservation, Failure> {
    let mut reservation = Reservation::default();
    for address in cluster
        .processes
        .iter()
        .flat_map(|process| {
            [&process.grpc, &process.http]
                .into_iter()
                .chain(&process.redis)
                .chain(&process.tenants)
                .chain(&process.metrics)
        })
        .collect::<BTreeSet<_>>()
    {
        reservation.take(address).map_err(|error| {
            let why = match error.kind() {
                ErrorKind::AddrInUse | ErrorKind::WouldBlock => {
                    "the port is in use; stop the program that uses it, or".to_owned()
                }
                _ => format!("{error};"),
            };
            Failure::unavailable(format!("can't use {address}: {why} choose another --port-base and --data-dir"))
        })?;
    }
    Ok(reservation)
}

/// Lists the etcd fronts in `cluster` if `--etcd` is given, and otherwise none. Fronts from an earlier start keep their ports.
pub(super) fn plan_fronts(
    flags: &PlaygroundFlags,
    cluster: &mut ClusterFile,
    reservation: &mut Reservation,
    directory: &Path,
) -> Result<(), Failure> {
    cluster.processes.retain(|process| flags.etcd || process.role != Role::Etcd);
    if flags.etcd && cluster.count(Role::Etcd) == 0 {
        let ports = reservation.next_free(flags.port_base.map_or(ETCD_PORT, |base| base + 5 * DISTANCE), FRONTS)?;
        cluster.processes.extend(processes_of(Role::Etcd, &ports, &ports, directory));
    }
    for front in cluster.processes.iter_mut().filter(|process| process.role == Role::Etcd && process.tenants.is_none())
    {
        for (address, kind) in [(&mut front.tenants, 1), (&mut front.metrics, 2)] {
            let first = flags.port_base.map_or(ETCD_PORT, |base| base + 5 * DISTANCE) + kind * DISTANCE;
            *address = reservation.next_free(first, 1)?.pop().map(|port| format!("127.0.0.1:{port}"));
        }
    }
    Ok(())
}

impl Reservation {
    fn next_free(&mut self, base: u16, count: u16) -> Result<Vec<u16>, Failure> {
        let free: Vec<u16> = (base..base.saturating_add(SEARCH_MAX))
            .filter(|port| self.take(&format!("127.0.0.1:{port}")).is_ok())
            .take(count.into())
            .collect();
        if free.len() < count.into() {
            return Err(Failure::unavailable(format!(
                "can't find {count} free ports from {base} on; choose others with --port-base"
            )));
        }
        Ok(free)
    }

    /// Reserves an address, if it is free.
    fn take(&mut self, address: &str) -> io::Result<()> {
        // The lock comes first: binding the port, even for a moment, could keep its owner's process from listening.
        let lock = match lock_file(address) {
            Ok(lock) => {
                lock.try_lock().map_err(io::Error::from)?;
                Some(lock)
            }
            // The directory belongs to another user. The socket has to be enough.
            Err(_) => None,
        };
        let socket = bind(address)?;
        self.locks.extend(lock);
        // On other systems, a bound socket would keep the playground's own process from listening.
        if cfg!(target_os = "linux") {
            self.sockets.push(socket);
        }
        Ok(())
    }
}

/// Binds a socket without listening. Fails if another process listens there.
fn bind(address: &str) -> io::Result<TcpSocket> {
    let address: SocketAddr = address.parse().map_err(io::Error::other)?;
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    // Servers do the same. Without it, closed connections of an earlier playground would block the port for a while.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}

fn lock_file(address: &str) -> io::Result<File> {
    let directory = Path::new(LOCK_DIRECTORY);
    std::fs::create_dir_all(directory)?;
    OpenOptions::new().create(true).truncate(false).write(true).open(directory.join(address.replace(':', "-")))
}

fn processes_of(role: Role, grpc: &[u16], http: &[u16], directory: &Path) -> Vec<Process> {
    let letter = match role {
        Role::Viewleader => 'v',
        Role::Storaged => 's',
        Role::Etcd => 'e',
    };
    let process = |(index, (grpc, http)): (usize, (&u16, &u16))| {
        let name = format!("{letter}{}", index + 1);
        let data_dir = directory.join(&name);
        let [grpc, http] = [grpc, http].map(|port| format!("127.0.0.1:{port}"));
        Process { name, role, pid: 0, grpc, http, redis: None, tenants: None, metrics: None, data_dir, added: false }
    };
    grpc.iter().zip(http).enumerate().map(process).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream};

    fn flags(port_base: Option<u16>) -> PlaygroundFlags {
        PlaygroundFlags {
            leaders: 3,
            storage: 2,
            data_dir: None,
            port_base,
            memory: None,
            engine: Vec::new(),
            preferred_primary: false,
            secure: false,
            etcd: false,
            backup: None,
            restart: false,
        }
    }

    /// Guards against two playgrounds that start at the same time and choose the same ports.
    #[test]
    fn every_process_has_its_own_ports_and_name() {
        let (cluster, _reserved) = choose(&flags(None), Path::new("d")).unwrap();
        let (other, _also_reserved) = choose(&flags(None), Path::new("e")).unwrap();
        let ports: std::collections::BTreeSet<_> = cluster
            .processes
            .iter()
            .chain(&other.processes)
            .flat_map(|p| [Some(&p.grpc), Some(&p.http), p.redis.as_ref()])
            .flatten()
            .collect();
        assert_eq!(ports.len(), 24);
        let names: Vec<_> = cluster.processes.iter().map(|p| p.name.as_str()).collect();
        assert_eq!(names, ["v1", "v2", "v3", "s1", "s2"]);
    }

    /// Guards against a playground that takes the port of another one while that one's process is being restarted.
    #[test]
    fn a_reserved_port_is_refused_until_it_is_released() {
        let (cluster, reservation) = choose(&flags(None), Path::new("d")).unwrap();
        let failure = reserve(&cluster).unwrap_err();
        assert!(failure.message.contains("the port is in use"), "{failure}");
        drop(reservation);
        // A parallel test may already have taken some of them.
        let free_again =
            |p: &Process| Reservation::default().take(&p.grpc).is_ok() || Reservation::default().take(&p.http).is_ok();
        assert!(cluster.processes.iter().any(free_again));
    }

    /// Guards against a reservation that keeps the playground's own process from listening, and against one that lets
    /// the kernel use the port for an outgoing connection.
    #[test]
    #[cfg(target_os = "linux")]
    fn a_reserved_port_can_only_be_listened_on() {
        let mut reservation = Reservation::default();
        let port = reservation.next_free(DEFAULTS.viewleader.0, 1).unwrap()[0];
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        for _start in 0..3 {
            let listener = TcpListener::bind(address).unwrap();
            let caller = TcpStream::connect(address).unwrap();
            // The listening side closes first, so the kernel remembers the connection for a while.
            drop(listener.accept().unwrap());
            drop((listener, caller));
        }
        assert_eq!(TcpStream::connect(address).unwrap_err().kind(), ErrorKind::ConnectionRefused);
        // What the kernel does for an outgoing connection.
        let outgoing = TcpSocket::new_v4().unwrap();
        assert_eq!(outgoing.bind(address).unwrap_err().kind(), ErrorKind::AddrInUse);
        let _listener = TcpListener::bind(address).unwrap();
        assert!(bind(&address.to_string()).is_err());
    }

    /// Guards against another port than the one that --port-base asks for.
    #[test]
    fn used_ports_are_skipped_only_without_port_base() {
        let held = TcpListener::bind("127.0.0.1:0").unwrap();
        let taken = held.local_addr().unwrap().port();
        assert!(Reservation::default().next_free(taken, 1).unwrap()[0] > taken);
        if (1024..=64_000).contains(&taken) {
            let failure = choose(&flags(Some(taken)), Path::new("d")).unwrap_err();
            assert!(failure.message.contains(&taken.to_string()), "{failure}");
        }
    }
}
