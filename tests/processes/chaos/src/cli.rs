//! The command line.

use crate::nemesis::{FaultKind, KINDS};
use crate::waits::LONG_WAIT;
use crate::workload::WORKLOADS;
use clap::{Args, Parser, Subcommand};
use std::path::PathBuf;
use std::time::Duration;
use storaged::EngineKind;

const MINUTES_DEFAULT: u64 = 5;
/// The servers are this program. In a debug build, they may need seconds to elect a leader and to catch up under load.
const UNEXPLAINED_MAX_S: u64 = if cfg!(debug_assertions) { 15 } else { LONG_WAIT.as_secs() };

/// One week. Histories are kept in memory until the end, about 3 GiB per hour.
const SECONDS_MAX: u64 = 7 * 24 * 3600;

/// Tests a real cluster: injects faults under load, then checks everything the clients saw.
#[derive(Debug, Parser)]
#[command(
    name = "dht-chaos",
    version,
    arg_required_else_help = true,
    after_help = "Exit codes: 0 consistent, 1 violation, 2 invalid usage, 3 a fault had no effect, the load was too \
                  low, or a problem with this machine, 4 undecided or interrupted, 70 internal error."
)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Start a cluster, inject faults under load, and check what the clients saw.
    Run(RunFlags),
    /// Like run, but inject every fault once and show how each workload fared during each fault.
    Matrix(RunFlags),
    /// List the faults.
    Faults,
    /// List the workloads.
    Workloads,
    /// Repeat the run of a report, with the same seed, faults and load.
    Replay(ReplayFlags),
}

#[derive(Clone, Debug, Args)]
pub(crate) struct RunFlags {
    /// How long to inject faults, in minutes [default: 5]. Checking the histories takes extra time.
    #[arg(long, value_name = "N", conflicts_with_all = ["seconds", "rounds"], value_parser = clap::value_parser!(u64).range(..=SECONDS_MAX / 60))]
    minutes: Option<u64>,
    /// How long to inject faults, in seconds.
    #[arg(long, value_name = "N", conflicts_with = "rounds", value_parser = clap::value_parser!(u64).range(..=SECONDS_MAX))]
    seconds: Option<u64>,
    /// Inject every fault this many times instead of running for a fixed time.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) rounds: Option<u32>,
    /// Shorten the faults and the pauses between them to a tenth. The cluster still recovers after each fault.
    #[arg(long)]
    pub(crate) rapid: bool,
    /// Determines the order, targets and durations of the faults. Random by default.
    #[arg(long, value_name = "N")]
    pub(crate) seed: Option<u64>,
    /// Number of storage nodes.
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u8).range(3..=32))]
    pub(crate) nodes: u8,
    /// Number of zones, to which the servers are dealt in turn.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=32))]
    pub(crate) zones: u8,
    /// The least round trip between zones, in milliseconds. Clients are in the first zone.
    #[arg(long, value_name = "MS", default_value_t = 0, conflicts_with = "netns", value_parser = clap::value_parser!(u8).range(..=50))]
    pub(crate) zone_delay: u8,
    /// Number of viewleaders: 1, 3 or 5.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = odd_count)]
    pub(crate) viewleaders: u8,
    /// Number of partitions: a power of two from 8 to 4096.
    #[arg(long, value_name = "N", default_value_t = 32, value_parser = partition_count)]
    pub(crate) partitions: u32,
    /// Storage engines: sled or redb. The first node gets the first one, and so on, in turn. By default the seed chooses
    /// for each node.
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    pub(crate) engine: Vec<EngineKind>,
    /// Encrypt all connections (--secure), or none (--secure=false). By default the seed chooses.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    secure: Option<bool>,
    /// Make the first storage node the preferred primary, or none (--preferred-primary=false). By default the seed chooses.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) preferred_primary: Option<bool>,
    /// Faults to inject: names from `dht-chaos faults`, all or none. Default: all, or none with --attach.
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    faults: Option<Vec<String>>,
    /// Workloads to run: names from `dht-chaos workloads`, or all.
    #[arg(long, value_name = "NAME,…", value_delimiter = ',', default_value = "all")]
    pub(crate) workloads: Vec<String>,
    /// Number of clients per workload.
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u8).range(1..=64))]
    pub(crate) clients: u8,
    /// Fail if fewer operations succeed in any second without a fault.
    #[arg(long, value_name = "OPS", default_value_t = 50)]
    pub(crate) floor: u64,
    /// Fail if a client waits for longer than this without a cause. The default is 3, and 15 in a debug build.
    #[arg(long, value_name = "SECONDS", default_value_t = UNEXPLAINED_MAX_S, hide_default_value = true)]
    #[arg(value_parser = clap::value_parser!(u64).range(LONG_WAIT.as_secs()..))]
    pub(crate) unexplained_max: u64,
    /// Directory for report.json and report.html. An existing report is renamed to previous.json and previous.html.
    #[arg(long, value_name = "DIR", default_value = "dht-chaos-report")]
    pub(crate) report: PathBuf,
    /// Connect the servers through Linux network namespaces, which really drop packets. Needs root. Leaves out the
    /// faults slow and lossy.
    #[arg(long, conflicts_with = "attach")]
    pub(crate) netns: bool,
    /// Show the current load.
    #[arg(long)]
    pub(crate) live: bool,
    /// Test a running cluster with these viewleaders instead of starting one. No faults are injected, and all keys of
    /// the test are deleted at the end.
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',')]
    pub(crate) attach: Vec<String>,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct ReplayFlags {
    /// The report.json of the run to repeat.
    pub(crate) path: PathBuf,
    /// Directory for the new report.
    #[arg(long, value_name = "DIR", default_value = "dht-chaos-replay")]
    pub(crate) report: PathBuf,
}

fn partition_count(text: &str) -> Result<u32, String> {
    match text.parse() {
        Ok(count) if (8..=4096).contains(&count) && u32::is_power_of_two(count) => Ok(count),
        _ => Err("must be a power of two from 8 to 4096".to_owned()),
    }
}

fn odd_count(text: &str) -> Result<u8, String> {
    match text.parse() {
        Ok(count @ (1 | 3 | 5)) => Ok(count),
        _ => Err("must be 1, 3 or 5".to_owned()),
    }
}

impl RunFlags {
    /// How long to inject faults, or `None` if the number of rounds decides.
    pub(crate) fn duration(&self) -> Option<Duration> {
        let seconds = self.seconds.unwrap_or(self.minutes.unwrap_or(MINUTES_DEFAULT) * 60);
        self.rounds.is_none().then_some(Duration::from_secs(seconds))
    }

    /// Whether connections are encrypted. `chosen` is the seed's choice.
    pub(crate) fn secure(&self, chosen: bool) -> bool {
        let needs_it = || self.faults.iter().flatten().any(|name| name == FaultKind::Rotate.name());
        self.attach.is_empty() && self.secure.unwrap_or_else(|| chosen || needs_it())
    }

    /// Turns the flags of `matrix` into those of a run: one round, unless a duration or a number of rounds is given. Some faults
    /// need encryption.
    pub(crate) fn by_rounds(mut self) -> RunFlags {
        self.secure.get_or_insert(true);
        if self.minutes.is_none() && self.seconds.is_none() {
            self.rounds.get_or_insert(1);
        }
        self
    }

    /// The selected faults.
    ///
    /// # Errors
    /// One line that names an unknown or impossible fault.
    pub(crate) fn kinds(&self, secure: bool) -> Result<Vec<FaultKind>, String> {
        match self.fault_names().as_slice() {
            [all] if all == "all" => {
                Ok(KINDS.iter().map(|(kind, ..)| *kind).filter(|kind| self.possible(*kind, secure).is_ok()).collect())
            }
            [none] if none == "none" => Ok(Vec::new()),
            names => names
                .iter()
                .map(|name| {
                    let kind = FaultKind::named(name);
                    let kind = kind.ok_or_else(|| format!("unknown fault `{name}`; `dht-chaos faults` lists them"))?;
                    self.possible(kind, secure).map(|()| kind)
                })
                .collect(),
        }
    }

    /// Checks that a cluster of this shape can survive the fault and that the network can produce it.
    fn possible(&self, kind: FaultKind, secure: bool) -> Result<(), String> {
        let name = kind.name();
        match kind {
            FaultKind::Slow | FaultKind::Lossy | FaultKind::LargePackets if self.netns => {
                Err(format!("{name} is not possible with --netns"))
            }
            FaultKind::Rotate if !secure => Err(format!("{name} needs encryption; leave out --secure=false")),
            FaultKind::LeaderWipe | FaultKind::LeaderFlip if self.viewleaders == 1 => {
                Err(format!("{name} destroys the files of a viewleader; that needs more than one viewleader"))
            }
            FaultKind::LeaderDiskHangs if self.viewleaders < 3 => Err(format!("{name} needs three viewleaders")),
            FaultKind::Zones
                if self.zones != 3 || self.viewleaders < 3 || self.nodes < 12 || !self.nodes.is_multiple_of(6) =>
            {
                Err(format!("{name} needs --zones 3, three viewleaders, and 12, 18, 24 or 30 nodes"))
            }
            _ => Ok(()),
        }
    }

    fn fault_names(&self) -> Vec<String> {
        let default = if self.attach.is_empty() { "all" } else { "none" };
        self.faults.clone().unwrap_or_else(|| vec![default.to_owned()])
    }

    /// The selected workloads, as indices into `WORKLOADS`.
    ///
    /// # Errors
    /// One line that names an unknown or repeated workload.
    pub(crate) fn chosen_workloads(&self) -> Result<Vec<usize>, String> {
        if self.workloads == ["all"] {
            // One workload doesn't know the Redis ports of a running cluster, another would leave its namespace there, and a third
            // would copy all its keys.
            let is_possible =
                |which: &usize| self.attach.is_empty() || !["redis", "etcd", "backup"].contains(&WORKLOADS[*which].0);
            return Ok((0..WORKLOADS.len()).filter(is_possible).collect());
        }
        let index = |wanted: &String| {
            let found = WORKLOADS.iter().position(|(name, ..)| name == wanted);
            found.ok_or_else(|| format!("unknown workload `{wanted}`; `dht-chaos workloads` lists them"))
        };
        let indices = self.workloads.iter().map(index).collect::<Result<Vec<usize>, String>>()?;
        match (1..indices.len()).find(|at| indices[..*at].contains(&indices[*at])) {
            Some(twice) => {
                Err(format!("workload `{}` is listed twice; use --clients for more load", self.workloads[twice]))
            }
            None => Ok(indices),
        }
    }

    /// The command that repeats this run.
    pub(crate) fn command(&self, seed: u64) -> String {
        let time = match (self.duration(), self.rounds) {
            (None, Some(rounds)) => format!("--rounds {rounds}"),
            (duration, _) => format!("--seconds {}", duration.unwrap_or_default().as_secs()),
        };
        let mut words = vec![
            "dht-chaos run".to_owned(),
            time,
            format!("--seed {seed}"),
            format!("--nodes {}", self.nodes),
            format!("--viewleaders {}", self.viewleaders),
            format!("--partitions {}", self.partitions),
            format!("--faults {}", self.fault_names().join(",")),
            format!("--workloads {}", self.workloads.join(",")),
            format!("--clients {}", self.clients),
            format!("--floor {}", self.floor),
            format!("--unexplained-max {}", self.unexplained_max),
        ];
        if self.zones > 1 {
            words.push(format!("--zones {}", self.zones));
        }
        if self.zone_delay > 0 {
            words.push(format!("--zone-delay {}", self.zone_delay));
        }
        if !self.engine.is_empty() {
            let names: Vec<&str> = self.engine.iter().map(|engine| engine.name()).collect();
            words.push(format!("--engine {}", names.join(",")));
        }
        if let Some(secure) = self.secure {
            words.push(format!("--secure={secure}"));
        }
        if let Some(preferred) = self.preferred_primary {
            words.push(format!("--preferred-primary={preferred}"));
        }
        if self.rapid {
            words.push("--rapid".to_owned());
        }
        if self.netns {
            words.push("--netns".to_owned());
        }
        if !self.attach.is_empty() {
            words.push(format!("--attach {}", self.attach.join(",")));
        }
        words.join(" ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use daemon::{Exit, Failure};

    fn parse(line: &str) -> Result<Cli, Failure> {
        daemon::settings::parse(line.split_whitespace())
    }

    /// Guards against contradictory flags, which clap only reports when they are used.
    #[test]
    fn the_command_line_is_consistent() {
        daemon::settings::command_of::<Cli>().debug_assert();
    }

    /// Guards against a replay that differs from the original run.
    #[test]
    fn the_recorded_command_repeats_the_run() {
        let line = "dht-chaos run --minutes 2 --nodes 4 --faults kill,cut --workloads sets --clients 2 --floor 7 \
                    --engine redb,sled --secure --preferred-primary --rapid --zones 3 --zone-delay 4";
        let Command::Run(flags) = parse(line).unwrap().command else { panic!("not a run") };
        let Command::Run(again) = parse(&flags.command(9)).unwrap().command else { panic!("not a run") };
        assert_eq!(again.command(9), flags.command(9));
        assert_eq!((again.duration(), again.seed), (Some(Duration::from_secs(120)), Some(9)));
        assert_eq!(again.kinds(true).unwrap(), [FaultKind::Kill, FaultKind::Cut]);
        assert!(again.secure(false) && again.rapid);
    }

    /// Guards against a matrix that leaves out a fault, and against replaying it as a different run.
    #[test]
    fn a_matrix_is_a_run_of_one_round() {
        for (line, time) in [("", "--rounds 1"), ("--rounds 3", "--rounds 3"), ("--minutes 1", "--seconds 60")] {
            let Command::Matrix(flags) = parse(&format!("dht-chaos matrix {line}")).unwrap().command else {
                panic!("not a matrix")
            };
            let command = flags.by_rounds().command(9);
            assert!(command.contains(time), "{command}");
            let Command::Run(again) = parse(&command).unwrap().command else { panic!("not a run") };
            assert_eq!(again.command(9), command);
        }
    }

    /// Guards against misspelt faults that are silently never injected.
    #[test]
    fn unknown_and_impossible_names_are_rejected() {
        let Command::Run(flags) = parse("dht-chaos run --faults kil --workloads set").unwrap().command else {
            panic!("not a run")
        };
        assert!(flags.kinds(true).unwrap_err().contains("`kil`"));
        assert!(flags.chosen_workloads().unwrap_err().contains("`set`"));
        for (line, word) in [
            ("--viewleaders 1 --faults kill,leader-wipe", "leader-wipe"),
            ("--netns --faults slow", "slow"),
            ("--secure=false --faults rotate", "rotate"),
            ("--workloads sets,locks,sets", "`sets`"),
        ] {
            let Command::Run(flags) = parse(&format!("dht-chaos run {line}")).unwrap().command else {
                panic!("not a run")
            };
            let why = flags
                .kinds(flags.secure(true))
                .map(|_| ())
                .and_then(|()| flags.chosen_workloads().map(|_| ()))
                .unwrap_err();
            assert!(why.contains(word), "{why}");
        }
        let Command::Run(alone) = parse("dht-chaos run --viewleaders 1").unwrap().command else { panic!("not a run") };
        assert!(!alone.kinds(true).unwrap().contains(&FaultKind::LeaderFlip));
        for line in [
            "dht-chaos run --viewleaders 2",
            "dht-chaos run --nodes 1",
            "dht-chaos run --minutes 1 --seconds 1",
            "dht-chaos run --minutes 307445734561825861",
            "dht-chaos run --seconds 18446744073709551615",
            "dht-chaos run --partitions 100",
            "dht-chaos run --partitions 1",
            "dht-chaos matrix --rounds 1 --seconds 1",
        ] {
            assert_eq!(parse(line).unwrap_err().exit, Exit::Usage, "{line}");
        }
    }
}
