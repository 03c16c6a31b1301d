//! `playground`: a whole cluster on this machine, made of real processes.
//!
//! All data, logs and `cluster.json` are in one directory. If it contains a cluster already, the playground continues
//! with its data and addresses. Each server holds one end of a pipe to the playground and ends when the pipe closes, so
//! no server is left behind, however the playground ends.

pub(crate) mod additions;
pub(crate) mod cluster_file;
mod flags;
mod node_names;
mod ports;
mod processes;
mod startup;

pub(crate) use flags::PlaygroundFlags;

use crate::connection::user_credentials::user_credentials;
use crate::terminal::output::{self, counted};
use client::Connector;
use cluster_file::{ClusterFile, Process, Role};
use daemon::identity_directory::IdentityDirectory;
use daemon::{DataDirectory, Exit, Failure};
use node_names::{link_logs, log_name, name_for_people};
use ports::Reservation;
use processes::{Ended, Processes};
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;
use types::View;

const LAST_POINT_WAIT_MAX: Duration = Duration::from_secs(5);
const LINK_EVERY: Duration = Duration::from_secs(1);

pub(crate) async fn run(flags: &PlaygroundFlags) -> Result<Exit, Failure> {
    let stop = daemon::shutdown::requested(false);
    tokio::pin!(stop);
    // Signals are caught from the first poll on. Without it, Ctrl-C could leave the directory and processes behind.
    if let Ok(Err(error)) = tokio::time::timeout(Duration::ZERO, &mut stop).await {
        return Err(cannot_catch_signals(&error));
    }
    let temporary = match flags.data_dir {
        Some(_) => None,
        None => Some(tempfile::Builder::new().prefix("ringleader-").tempdir().map_err(|error| {
            Failure::unavailable(format!("can't create a temporary directory: {error}; choose one with --data-dir"))
        })?),
    };
    let path =
        flags.data_dir.as_deref().or(temporary.as_ref().map(|directory| directory.path())).unwrap_or(Path::new("."));
    let path = std::path::absolute(path).map_err(|error| {
        Failure::unavailable(format!("can't use {}: {error}; choose another --data-dir", path.display()))
    })?;
    let directory = DataDirectory::open(&path)?;
    let (mut cluster, mut reserved) = plan(flags, &path)?;
    ports::plan_fronts(flags, &mut cluster, &mut reserved, &path)?;
    let identity = identity(flags, &path).await?;
    if identity.is_some() {
        cluster.processes.iter_mut().for_each(Process::close_plain_ports);
    }
    let connector = match &identity {
        Some(directory) => Connector::new(None, user_credentials(directory)?),
        None => Connector::default(),
    };
    let mut processes = Processes::start(cluster, flags, &path, identity)?;
    let (stop_backup, backup_stops) = oneshot::channel();
    let mut serving = Box::pin(serve(&mut processes, &connector, flags, &path, backup_stops));
    let outcome = tokio::select! {
        outcome = &mut serving => outcome,
        stopped = &mut stop => stopped.map(|_signal| Exit::Done).map_err(|error| cannot_catch_signals(&error)),
    };
    // P47 (a last point).
    if outcome.is_ok() && flags.backup.is_some() && stop_backup.send(()).is_ok() {
        let is_written = matches!(tokio::time::timeout(LAST_POINT_WAIT_MAX, &mut serving).await, Ok(Ok(_)));
        if !is_written {
            output::note("warning: the backup has no last point, so it may lack the latest writes");
        }
    }
    drop(serving);
    processes.stop().await;
    drop(directory);
    outcome
}

fn cannot_catch_signals(error: &std::io::Error) -> Failure {
    Failure::unavailable(format!("can't catch signals: {error}; check the limits of your account"))
}

/// Waits until the cluster is ready, explains how to use it, and reports processes that end. Succeeds when the backup has
/// stopped with a last point.
async fn serve(
    processes: &mut Processes,
    connector: &Connector,
    flags: &PlaygroundFlags,
    directory: &Path,
    backup_stops: oneshot::Receiver<()>,
) -> Result<Exit, Failure> {
    let started = Instant::now();
    let (leaders, storage) = (usize::from(flags.leaders), usize::from(flags.storage));
    output::line(&format!("Starting {} and {} …", counted(leaders, "viewleader"), counted(storage, "storage node")))?;
    let cluster = processes.cluster().clone();
    let mut ready = std::pin::pin!(startup::wait_until_ready(&cluster, connector, flags.preferred_primary));
    let client = loop {
        tokio::select! {
            client = &mut ready => break client?,
            ended = processes.next_end() => if !processes.forget_if_removed(&ended)? {
                return Err(processes.ended_early(&ended));
            },
        }
    };
    output::note_debug_build();
    output::line(&format!(
        "Ready after {:.1} s.{}",
        started.elapsed().as_secs_f64(),
        console_hint(&cluster, processes.identity())
    ))?;
    link_logs(processes.cluster(), &client.view(), directory);
    output::line(&format!("\n{}\n", processes_table(processes.cluster(), &client.view(), directory)))?;
    if let Some(hint) = redis_hint(&cluster, processes.identity()) {
        output::line(&hint)?;
    }
    if let Some(front) = cluster.of(Role::Etcd).next() {
        output::line(&etcd_hint(front))?;
    }
    let backup = flags.backup.clone().map(|given| given.unwrap_or_else(|| directory.join("backup")));
    if let Some(backup) = &backup {
        output::line(&format!("A backup follows it: dhtctl restore {} --list", backup.display()))?;
    }
    let sender = processes.token().map_or(client::Sender::Unnamed, client::Sender::Token);
    let leaders = client::Leaders::through(connector.clone(), &cluster.leaders());
    let mut follow = Box::pin(async {
        if let (Some(backup), Ok(leaders)) = (&backup, leaders) {
            let stop = async { drop(backup_stops.await) };
            match crate::commands::transfer::backup::follow_into(leaders.on_behalf_of(sender), backup, stop).await {
                Ok(()) => return,
                Err(failure) => output::note(&format!("the backup has ended: {}", failure.message)),
            }
        }
        std::future::pending::<()>().await;
    });
    output::line(&format!("Data and logs are in {}.", directory.display()))?;
    output::line(match flags.data_dir {
        Some(_) => "Ctrl-C stops the cluster. The same command starts it again, with its data.\n",
        None => "Ctrl-C stops the cluster and DELETES its data. To keep data, start with --data-dir DIR.\n",
    })?;
    output::line(&format!("Paste this into another terminal:\n{}", lines_to_paste(&cluster, processes.identity())))?;
    let mut looks_for_new_nodes = tokio::time::interval(LINK_EVERY);
    loop {
        tokio::select! {
            () = &mut follow => return Ok(Exit::Done),
            _ = looks_for_new_nodes.tick() => link_logs(processes.cluster(), &client.view(), directory),
            ended = processes.next_end() => on_end(processes, &ended, &client.view(), flags.restart).await?,
            (addition, file) = additions::next(directory) => {
                processes.add(addition).unwrap_or_else(|failure| output::note(&failure.message));
                // `add_server` may have withdrawn it.
                let _gone = std::fs::remove_file(file);
            }
        }
    }
}

async fn on_end(processes: &mut Processes, ended: &Ended, view: &View, restarts: bool) -> Result<(), Failure> {
    let Some(process) = processes.cluster().processes.iter().find(|process| process.name == ended.name) else {
        return Ok(());
    };
    let name = name_for_people(process, view);
    output::note(&format!("{name} (pid {}) {}", ended.pid, processes.describe_end(ended)));
    if !processes.forget_if_removed(ended)? && restarts {
        output::note(&format!("{name} was restarted (pid {})", processes.restart(ended).await?.pid));
    } else if processes.all_ended() {
        return Err(Failure::unavailable("all processes have ended; start the playground again"));
    }
    Ok(())
}

/// Where the certificates of an encrypted cluster are. A directory that was encrypted before stays so.
async fn identity(flags: &PlaygroundFlags, directory: &Path) -> Result<Option<IdentityDirectory>, Failure> {
    let path = directory.join("identity");
    let is_new = !path.exists();
    if is_new && !flags.secure {
        return Ok(None);
    }
    let Some(identity) = IdentityDirectory::new(Some(path)) else { return Ok(None) };
    if is_new {
        daemon::new_authority::create(&identity, daemon::new_authority::VALID).await?;
    }
    Ok(Some(identity))
}

fn console_hint(cluster: &ClusterFile, identity: Option<&IdentityDirectory>) -> String {
    if identity.is_some() {
        return String::new();
    }
    let first = cluster.of(Role::Viewleader).next();
    first.map(|process| format!(" Watch it in a browser: http://{}/", process.http)).unwrap_or_default()
}

fn redis_hint(cluster: &ClusterFile, identity: Option<&IdentityDirectory>) -> Option<String> {
    let (_, port) = cluster.of(Role::Storaged).find_map(|process| process.redis.as_ref()?.rsplit_once(':'))?;
    let tls = identity.map(|identity| {
        let path = identity.path().display();
        format!(" --tls --cacert {path}/authorities.pem --cert {path}/user.pem --key {path}/user.pem")
    });
    Some(format!("Redis clients can connect, too: redis-cli -p {port}{}", tls.unwrap_or_default()))
}

fn etcd_hint(front: &Process) -> String {
    let address = &front.grpc;
    if !front.serves_only_tenants() {
        return format!("So can clients of etcd: etcdctl --endpoints {address} put greeting hello");
    }
    format!(
        "So can clients of etcd, with the credentials of a namespace:\n  \
         dhtctl namespace create shop && dhtctl namespace credentials shop ./shop\n  \
         etcdctl --endpoints https://{address} --cacert shop/ca.pem --cert shop/client.pem --key shop/client.key put greeting hello"
    )
}

fn processes_table(cluster: &ClusterFile, view: &View, directory: &Path) -> String {
    let row = |process: &Process| {
        let (name, role) = (name_for_people(process, view), process.role.program().to_owned());
        vec![
            name,
            role,
            process.grpc.clone(),
            process.http.clone(),
            process.pid.to_string(),
            log_name(process, view, directory),
        ]
    };
    let rows: Vec<_> = cluster.processes.iter().map(row).collect();
    output::table(&["name", "program", "gRPC", "HTTP", "pid", "log"], &rows)
}

/// The playground's output ends with these lines.
fn lines_to_paste(cluster: &ClusterFile, identity: Option<&IdentityDirectory>) -> String {
    let program = std::env::args_os().next().map_or("dhtctl".into(), |name| name.to_string_lossy().into_owned());
    let identity = identity.map(|identity| format!("\nexport DHT_IDENTITY_DIR={}", identity.path().display()));
    let identity = identity.unwrap_or_default();
    format!("{identity}\nexport DHT_LEADERS={}\n{program} setr hello world", cluster.leaders().join(","))
}

/// The cluster in the directory, or a new one on free ports.
fn plan(flags: &PlaygroundFlags, directory: &Path) -> Result<(ClusterFile, Reservation), Failure> {
    let file = directory.join(cluster_file::NAME);
    if !file.exists() {
        return ports::choose(flags, directory);
    }
    let mut cluster = ClusterFile::read(&file)?;
    let (leaders, storage) = (cluster.count(Role::Viewleader), cluster.count(Role::Storaged));
    if (leaders, storage) != (usize::from(flags.leaders), usize::from(flags.storage)) {
        return Err(Failure::usage(format!(
            "{} contains a cluster of another size; use --leaders {leaders} --storage {storage}, or another --data-dir",
            directory.display()
        )));
    }
    // The directory may have been moved. A node from `add_server --data-dir` is somewhere else.
    let before =
        cluster.processes.first().and_then(|first| first.data_dir.parent()).map(Path::to_owned).unwrap_or_default();
    for process in cluster.processes.iter_mut().filter(|process| process.data_dir == before.join(&process.name)) {
        process.data_dir = directory.join(&process.name);
    }
    let ports = ports::reserve(&cluster)?;
    Ok((cluster, ports))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flags(leaders: u16) -> PlaygroundFlags {
        PlaygroundFlags {
            leaders,
            storage: 1,
            data_dir: None,
            port_base: None,
            memory: None,
            engine: Vec::new(),
            preferred_primary: false,
            secure: false,
            etcd: false,
            backup: None,
            restart: false,
        }
    }

    fn cluster(directory: &Path) -> ClusterFile {
        let mut ports = 1..;
        let mut process = |name: &str, role| Process {
            name: name.to_owned(),
            role,
            pid: 0,
            // Nothing else listens on this loopback address.
            grpc: format!("127.77.0.1:{}", 40_000 + ports.next().unwrap_or(0)),
            http: format!("127.77.0.1:{}", 40_000 + ports.next().unwrap_or(0)),
            redis: None,
            tenants: None,
            metrics: None,
            data_dir: directory.join(name),
            added: false,
        };
        ClusterFile { processes: vec![process("v1", Role::Viewleader), process("s1", Role::Storaged)] }
    }

    /// Guards against viewleaders that are restarted as a group of another size.
    #[test]
    fn a_directory_keeps_its_cluster() {
        let directory = tempfile::tempdir().unwrap();
        let elsewhere = tempfile::tempdir().unwrap();
        cluster(elsewhere.path()).write(directory.path()).unwrap();
        let failure = plan(&flags(3), directory.path()).unwrap_err();
        assert_eq!(failure.exit, Exit::Usage);
        assert!(failure.message.contains("--leaders 1 --storage 1"), "{failure}");
        assert_eq!(plan(&flags(1), directory.path()).unwrap().0, cluster(directory.path()));
    }

    #[test]
    fn the_last_lines_can_be_pasted() {
        let text = lines_to_paste(&cluster(Path::new("d")), None);
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines[1], "export DHT_LEADERS=127.77.0.1:40001");
        assert!(lines[2].ends_with(" setr hello world"), "{text}");
    }

    #[test]
    fn the_web_console_is_announced() {
        let hint = console_hint(&cluster(Path::new("d")), None);
        assert_eq!(hint, " Watch it in a browser: http://127.77.0.1:40002/");
    }
}
