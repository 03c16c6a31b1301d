//! Builds the copy, and runs tests on it with one bug switched on.

use crate::{Bug, Catcher};
use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io::Read;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

/// How many seeds the simulator may need. Most bugs show within 300.
const SEEDS_MAX: u64 = 3_000;
/// Several times what the slowest test takes. A test that hangs does not count as one that catches the bug.
const TEST_TIME_MAX: Duration = Duration::from_secs(600);
const FEW_PACKAGES: usize = 3;

/// The test programs of the copy.
pub struct Programs {
    /// By package and target, with the directory that the tests run in.
    tests: BTreeMap<(String, String), (PathBuf, PathBuf)>,
    /// By name.
    binaries: BTreeMap<String, PathBuf>,
}

/// How a test ended.
#[derive(Clone, Debug)]
pub struct Outcome {
    pub caught: Option<Caught>,
    pub took: Duration,
    /// What the test has printed, if it has failed.
    pub output: String,
}

/// How a test noticed the bug.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Caught {
    /// The seed, or the number of states; empty for a crate's tests.
    pub after: String,
    /// Only if a simulator has caught it.
    pub seed: Option<u64>,
    /// The broken invariant or property, or the tests that failed.
    pub what: String,
}

impl Outcome {
    /// The seed that has failed, if a simulator has caught the bug.
    pub fn seed(&self) -> Option<u64> {
        self.caught.as_ref()?.seed
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.took.as_secs_f64();
        match &self.caught {
            None => write!(f, "NOT CAUGHT in {seconds:.1} s"),
            Some(Caught { after, what, .. }) if after.is_empty() => write!(f, "{seconds:.1} s: {what}"),
            Some(Caught { after, what, .. }) => write!(f, "{seconds:.1} s, {after}: {what}"),
        }
    }
}

impl Programs {
    /// Builds what the catchers need.
    ///
    /// # Errors
    /// If the copy does not compile. The compiler's errors are printed.
    pub fn build<'a>(copy: &Path, target: &Path, catchers: impl Iterator<Item = &'a Catcher>) -> Result<Programs> {
        let (mut binaries, mut packages) = (BTreeSet::new(), BTreeSet::new());
        for catcher in catchers {
            match catcher {
                Catcher::Seeds { .. } => binaries.insert("sim"),
                Catcher::ServiceSeeds { .. } => binaries.insert("service-sim"),
                Catcher::ClientSeeds => binaries.insert("client-sim"),
                Catcher::World { .. } => binaries.insert("model"),
                Catcher::Test { package, .. } => packages.insert(package.as_str()),
            };
        }
        let mut programs = Programs { tests: BTreeMap::new(), binaries: BTreeMap::new() };
        if !binaries.is_empty() {
            // As `cargo quick-build`, so that the dependencies have the features of the tests, and are compiled already.
            let names = binaries.iter().flat_map(|name| ["--bin", name]);
            for program in cargo(copy, target, "build", ["--workspace", "--example", "bench"].into_iter().chain(names))?
            {
                // The next build of the workspace replaces the original.
                let own = copy.with_file_name(&program.target);
                std::fs::copy(&program.executable, &own)?;
                programs.binaries.insert(program.target, own);
            }
        }
        if !packages.is_empty() {
            // A part of the workspace has other features, so its dependencies are compiled again. That pays only for a small part.
            let chosen = match packages.len() {
                ..=FEW_PACKAGES => packages.iter().flat_map(|name| ["-p", name]).collect(),
                // The copy's own runner would replace this program in the target directory.
                _ => vec!["--workspace", "--exclude", "fuzz", "--exclude", "catalogue", "--tests"],
            };
            for Program { package, target, executable, directory } in
                cargo(copy, target, "test", ["--no-run"].into_iter().chain(chosen))?
            {
                programs.tests.insert((package, target), (executable, directory));
            }
        }
        Ok(programs)
    }

    /// Runs a test with this bug switched on. A simulator tries `last_seed` first.
    ///
    /// # Errors
    /// As [`Programs::run_without_bug`], or if the seed that has failed fails without the bug, too.
    pub fn run(&self, bug: &Bug, catcher: &Catcher, last_seed: Option<u64>) -> Result<Outcome> {
        let repeated = last_seed.map(|seed| self.run_once(Some(bug), catcher, seed..seed + 1)).transpose()?;
        let outcome = match repeated.filter(|outcome| outcome.caught.is_some()) {
            Some(outcome) => outcome,
            None => self.run_once(Some(bug), catcher, 0..SEEDS_MAX)?,
        };
        if let Some(seed) = outcome.seed() {
            let control = self.run_once(None, catcher, seed..seed + 1)?;
            ensure!(control.caught.is_none(), "seed {seed} fails without any bug: {control}");
        }
        Ok(outcome)
    }

    /// # Errors
    /// If there is no such test, or it failed in a way that has nothing to do with a bug.
    pub fn run_without_bug(&self, catcher: &Catcher) -> Result<Outcome> {
        self.run_once(None, catcher, 0..SEEDS_MAX)
    }

    /// Only simulators use `seeds`.
    fn run_once(&self, bug: Option<&Bug>, catcher: &Catcher, seeds: Range<u64>) -> Result<Outcome> {
        let binary = |name| self.binaries.get(name).map(Command::new).with_context(|| format!("{name} was not built"));
        // One at a time, so that the first seed that fails is the one named.
        let seeds = ["--jobs=1".to_owned(), format!("--seeds={seeds:?}")];
        let mut command = match catcher {
            Catcher::Seeds { scenario } => {
                let mut command = binary("sim")?;
                command.args(seeds).args(scenario.iter().flat_map(|scenario| ["--scenario", scenario]));
                command
            }
            Catcher::ServiceSeeds { subject } => {
                let mut command = binary("service-sim")?;
                command.arg(subject).args(seeds);
                command
            }
            Catcher::ClientSeeds => {
                let mut command = binary("client-sim")?;
                command.args(seeds);
                command
            }
            Catcher::World { name } => {
                let mut command = binary("model")?;
                command.args(["--world", name, "--threads", "1", "--expect-violation"]);
                command
            }
            Catcher::Test { package, target, filter } => {
                let program = self.tests.get(&(package.clone(), target.clone()));
                let (executable, directory) = program.with_context(|| format!("{package} has no tests {target}"))?;
                let mut command = Command::new(executable);
                command.current_dir(directory).arg(filter).arg("--include-ignored");
                command
            }
        };
        match bug {
            Some(bug) => command.env("RINGLEADER_BUG", &bug.name),
            None => command.env_remove("RINGLEADER_BUG"),
        };
        // These failures are expected: do not write them down as regressions.
        command.env("PROPTEST_DISABLE_FAILURE_PERSISTENCE", "true");
        let started = Instant::now();
        let ended = run_within(command, TEST_TIME_MAX).with_context(|| format!("cannot run `{catcher}`"))?;
        let took = started.elapsed();
        let Some((status, output)) = ended else { return Ok(Outcome { caught: None, took, output: String::new() }) };
        if status.success() {
            ensure!(!output.contains("running 0 tests"), "no test matches `{catcher}`");
            return Ok(Outcome { caught: None, took, output: String::new() });
        }
        let caught = find_reason(catcher, &output).with_context(|| format!("`{catcher}` {status}:\n{output}"))?;
        Ok(Outcome { caught: Some(caught), took, output })
    }
}

/// How a program ended and what it printed; `None` if it took too long and was killed.
fn run_within(mut command: Command, limit: Duration) -> Result<Option<(ExitStatus, String)>> {
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let (sender, receiver) = mpsc::channel();
    let read_to_end = |mut pipe: Box<dyn Read + Send>, sender: mpsc::Sender<std::io::Result<Vec<u8>>>| {
        std::thread::spawn(move || {
            let mut bytes = Vec::new();
            // The receiver is gone once the program was killed.
            let _sent = sender.send(pipe.read_to_end(&mut bytes).map(|_| bytes));
        });
    };
    read_to_end(Box::new(child.stdout.take().context("stdout is piped")?), sender.clone());
    read_to_end(Box::new(child.stderr.take().context("stderr is piped")?), sender);
    let deadline = Instant::now() + limit;
    let mut output = String::new();
    for _ in 0..2 {
        match receiver.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            Ok(bytes) => output.push_str(&String::from_utf8_lossy(&bytes?)),
            Err(_) => {
                child.kill()?;
                child.wait()?;
                return Ok(None);
            }
        }
    }
    Ok(Some((child.wait()?, output)))
}

/// What a failed test says about the bug; `None` if it failed for another reason.
fn find_reason(catcher: &Catcher, output: &str) -> Option<Caught> {
    match catcher {
        Catcher::Seeds { .. } | Catcher::ServiceSeeds { .. } | Catcher::ClientSeeds => {
            let line = output.lines().find(|line| line.starts_with("seed "))?;
            let seed = line.split_whitespace().nth(1)?.parse().ok()?;
            let broken = line.split(" violated ").nth(1).and_then(|what| what.split(':').next());
            let what = broken.unwrap_or("an assertion of the code itself").to_owned();
            Some(Caught { after: format!("seed {seed}"), seed: Some(seed), what })
        }
        Catcher::World { name } => {
            let what = output.lines().find_map(|line| line.trim().strip_prefix("violated: "))?.split(':').next()?;
            let states = output.lines().find(|line| line.starts_with(name))?.split_whitespace().nth(1)?;
            Some(Caught { after: format!("{states} states"), seed: None, what: what.to_owned() })
        }
        Catcher::Test { .. } => {
            let failed = |line: &str| Some(line.strip_prefix("test ")?.strip_suffix(" ... FAILED")?.to_owned());
            let failed: Vec<String> = output.lines().filter_map(failed).collect();
            (!failed.is_empty()).then(|| Caught { after: String::new(), seed: None, what: failed.join(", ") })
        }
    }
}

/// Checks the copy's libraries without building them.
///
/// # Errors
/// As [`Programs::build`].
pub fn check(copy: &Path, target: &Path) -> Result<()> {
    // With `--examples`, the dependencies have the features of the tests, so Cargo has checked them already.
    // `fuzz` includes files of other crates, whose switches would not find their function there.
    let arguments = ["--quiet", "--workspace", "--exclude", "fuzz", "--lib", "--examples"];
    cargo(copy, target, "check", arguments.into_iter()).map(drop)
}

/// A program that Cargo has built.
struct Program {
    package: String,
    /// `lib` for unit tests, otherwise the name of the binary or test program.
    target: String,
    executable: PathBuf,
    /// Where the package's manifest is.
    directory: PathBuf,
}

fn cargo<'a>(
    copy: &Path,
    target: &Path,
    subcommand: &str,
    arguments: impl Iterator<Item = &'a str>,
) -> Result<Vec<Program>> {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    // `cargo run` has set these for this program. The build script of ring watches them, so everything would be compiled again.
    for (name, _) in std::env::vars_os() {
        if name.to_str().is_some_and(|name| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_")) {
            command.env_remove(name);
        }
    }
    command.arg(subcommand).args(arguments).arg("--target-dir").arg(target).args(["--message-format", "json"]);
    let output = command.current_dir(copy).stderr(Stdio::inherit()).output().context("cannot run cargo")?;
    let mut programs = Vec::new();
    let mut errors = String::new();
    for line in String::from_utf8(output.stdout)?.lines() {
        // Tests may print to the same stream.
        let Ok(message) = serde_json::from_str::<Value>(line) else { continue };
        let text = |value: &Value| value.as_str().map(str::to_owned);
        // Switches cause warnings, which are of no interest.
        if message["message"]["level"] == "error" {
            errors.extend(text(&message["message"]["rendered"]));
        }
        let (Some(executable), Some(name)) = (text(&message["executable"]), text(&message["target"]["name"])) else {
            continue;
        };
        let is_library = message["target"]["kind"].as_array().is_some_and(|kinds| kinds.contains(&"lib".into()));
        let manifest = PathBuf::from(text(&message["manifest_path"]).context("an artifact has a manifest")?);
        let directory = manifest.parent().context("a manifest is in a directory")?.to_owned();
        // Each crate has the name of its directory.
        let package = directory.file_name().context("a directory has a name")?.to_string_lossy().into_owned();
        let target = if is_library { "lib".to_owned() } else { name };
        programs.push(Program { package, target, executable: executable.into(), directory });
    }
    if !output.status.success() {
        ensure!(!errors.is_empty(), "cargo {subcommand} ended with {}", output.status);
        bail!("{errors}\nThe copy in {} does not compile. The errors name the bugs to correct.", copy.display());
    }
    Ok(programs)
}
