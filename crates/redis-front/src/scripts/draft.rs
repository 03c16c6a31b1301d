//! Copies of the keys that scripts touch, and what commands do to them. Nothing changes in the cluster before the commit.

use super::job::{Call, Job, Work};
use super::listings::{Change, Listing, Listings};
use super::lua::{self, Mode};
use crate::arguments::Arguments;
use crate::commands::{self, Task, Word};
use crate::gateway::Gateway;
use crate::optimistic::{self, Copies, Decision};
use crate::plan::{Plan, edit};
use crate::reply::{ErrorKind, Reply};
use crate::watched_keys::Conditions;
use crate::{server_info, unknown_commands};
use bytes::Bytes;
use dispatcher::{Database, KeyState};
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::time::Instant;
use types::access::Action;
use types::limits::{TRANSACTION_BYTES_MAX, TRANSACTION_KEYS_MAX};
use types::{Edit, ListedRange, NewLifetime, TransactionOperation};

/// How often a batch waits for keys that were not declared. Scripts that need more run alone.
const SHARED_READS_MAX: usize = 4;

const TOO_LARGE: &str =
    "ERR the script had no effect: the limits are 10000 keys, and 8 MiB for its values and for its reply";
const TOO_LATE: &str =
    "UNAVAILABLE nothing was done: the script took 3 seconds with its waits; try again, or declare its keys";
const MUST_RUN_ALONE: &str = "ERR the script would delay others";
/// The beginnings of the errors that Redis gives in the same cases. Those about floats and bit offsets are missing, because Redis
/// takes more of both.
const REDIS_ERRORS: &[&str] = &[
    "WRONGTYPE",
    "NOPERM",
    "ERR syntax error",
    "ERR Unsupported option",
    "ERR wrong number of arguments",
    "ERR Wrong number of args",
    "ERR Write commands are not allowed",
    "ERR This Redis command is not allowed",
    "ERR value is not an integer",
    "ERR hash value is not an integer",
    "ERR bit is not an integer",
    "ERR increment or decrement would overflow",
    "ERR decrement would overflow",
    "ERR invalid expire time",
    "ERR offset is out of range",
    "ERR DB index is out of range",
    "ERR no such key",
    "ERR source and destination",
    "ERR NX and XX",
    "ERR GT and LT",
];

pub(super) struct Draft {
    gateway: Arc<Gateway>,
    watched: Conditions,
    mode: Mode,
    commit_by: Instant,
    /// Time stands still, as in Redis.
    now_ms: u64,
    /// The keys as they were read.
    originals: Copies,
    original_bytes: usize,
    /// Reads after the first one. Without any, the originals show one instant.
    later_reads: usize,
    progress: Progress,
    /// A job that lists keys runs alone.
    listings: Listings,
    /// The commit depends on these, too.
    ranges: Vec<ListedRange>,
}

/// What the jobs have done so far.
#[derive(Clone, Default)]
struct Progress {
    touched: Copies,
    written: BTreeSet<Bytes>,
    /// Of a transaction that would write all touched keys.
    bytes: usize,
    reply_bytes: usize,
}

impl Progress {
    fn changes(&self) -> Vec<Change<'_>> {
        let written = self.touched.iter().filter(|(key, _)| self.written.contains(*key));
        written.map(|(key, copy)| if copy.record.is_some() { Change::Set(key) } else { Change::Deleted(key) }).collect()
    }
}

impl Draft {
    /// Reads the declared keys.
    ///
    /// # Errors
    /// The reply if that fails, or if a watched key has changed.
    pub(super) async fn read(job: &Job, mut keys: BTreeSet<Bytes>, mode: Mode) -> Result<Draft, Reply> {
        let (gateway, watched) = (job.gateway.clone(), job.watched.clone());
        // A script need not touch all that it declares.
        let mut principal = gateway.principal().clone();
        keys.retain(|key| principal.may_see(&Action::Read(key)));
        let originals = match keys.is_empty() && watched.is_empty() {
            true => Copies::new(),
            false => optimistic::read(&gateway, watched.clone(), &keys).await?.ok_or(Reply::NullList)?,
        };
        let (now_ms, original_bytes) = (gateway.now_ms(), originals.values().map(KeyState::length).sum());
        Ok(Draft {
            gateway,
            watched,
            mode,
            commit_by: job.commit_by(),
            now_ms,
            originals,
            original_bytes,
            later_reads: 0,
            progress: Progress::default(),
            listings: Listings::default(),
            ranges: Vec::new(),
        })
    }

    /// Returns a reply for each work. Blocks its thread.
    ///
    /// # Errors
    /// Why the job was ended. Then it leaves no trace.
    pub(super) fn run(&mut self, job: &Job) -> Result<Vec<Reply>, Reply> {
        let before = self.progress.clone();
        self.run_works(job).inspect_err(|_| self.progress = before)
    }

    fn run_works(&mut self, job: &Job) -> Result<Vec<Reply>, Reply> {
        let replies = job.works.iter().map(|work| self.run_work(work)).collect::<Result<_, _>>()?;
        if self.mode == Mode::Alone {
            self.ranges = std::mem::take(&mut self.listings).ranges_for(&self.progress.changes())?;
        }
        Ok(replies)
    }

    pub(super) fn has_undeclared_keys(&self) -> bool {
        self.later_reads > 0
    }

    fn check_time(&self) -> Result<(), Reply> {
        if Instant::now() > self.commit_by { Err(Reply::error(TOO_LATE)) } else { Ok(()) }
    }

    fn run_work(&mut self, work: &Work) -> Result<Reply, Reply> {
        self.check_time()?;
        let reply = match work {
            Work::Command(plan) => {
                // As without a script, a forbidden command refuses the whole transaction.
                self.carry_out(plan)??
            }
            Work::Script(call) => {
                let mut database = call.database;
                lua::run(call, self.mode, &mut |words| self.command(call, &mut database, words).and_then(as_in_redis))?
            }
        };
        self.progress.reply_bytes += reply.bytes();
        if self.progress.reply_bytes > TRANSACTION_BYTES_MAX { Err(Reply::error(TOO_LARGE)) } else { Ok(reply) }
    }

    /// `redis.call`. The script can catch an error in `Ok`, but `Err` ends it.
    fn command(&mut self, call: &Call, database: &mut Database, words: Vec<Bytes>) -> Result<Reply, Reply> {
        self.check_time()?;
        let Some(command) = commands::find(&words[0]) else {
            // Redis would probably have carried it out, so the script's earlier writes must not stay alone.
            return Err(unknown_commands::refuse(&words).into());
        };
        if !command.takes(words.len()) {
            return Ok(Reply::error("ERR Wrong number of args calling Redis command from script"));
        }
        if command.writes && !call.may_write {
            return Ok(Reply::error("ERR Write commands are not allowed from read-only scripts."));
        }
        let not_allowed = || Reply::error("ERR This Redis command is not allowed from script");
        let mut arguments = Arguments::new(words, command.name, self.now_ms, *database);
        Ok(match command.task {
            Task::Keys(plan) => match plan(arguments) {
                Ok(plan) => self.carry_out(&plan)?.unwrap_or_else(|denied| denied),
                Err(refusal) => refusal.into(),
            },
            // It would miss the writes of the scripts before it.
            Task::AllKeys(_) if self.mode == Mode::Shared => return Err(Reply::error(MUST_RUN_ALONE)),
            Task::AllKeys(task) if !command.writes => {
                let gateway = self.gateway.clone();
                match lua::wait(async move { Listing::read(&gateway, task, arguments).await })? {
                    Ok(listing) => self.listings.add(listing, &self.progress.changes())?,
                    // P29 (honest outcomes): that error says that nothing was done.
                    Err(Reply::Error(why)) if ErrorKind::of(&why) == ErrorKind::Unavailable => {
                        return Err(Reply::Error(why));
                    }
                    Err(error) => error,
                }
            }
            Task::Connection(Word::Select) => arguments
                .database_number()
                .map(|selected| *database = selected)
                .map_or_else(Reply::from, |()| Reply::OK),
            Task::AllKeys(_)
            | Task::Connection(Word::Cluster | Word::Command | Word::Info | Word::ReadOnly | Word::Wait) => {
                return Err(Reply::error(format!("ERR the script had no effect: it can't use {} here", command.name)));
            }
            Task::Connection(word) => server_info::plain_reply(word, arguments).unwrap_or_else(not_allowed),
            Task::Script { .. } => not_allowed(),
        })
    }

    /// The inner error is a missing permission.
    fn carry_out(&mut self, plan: &Plan) -> Result<Result<Reply, Reply>, Reply> {
        if let Err(denied) = self.check_permissions(&plan.steps) {
            return Ok(Err(denied));
        }
        self.touch(&plan.steps)?;
        let Decision { steps, reply } = optimistic::decide_one(plan, &self.progress.touched);
        if let Err(denied) = self.check_permissions(&steps) {
            return Ok(Err(denied));
        }
        let Progress { touched, written, bytes, .. } = &mut self.progress;
        let mut results = Vec::with_capacity(steps.len());
        for mut step in steps {
            let copy = touched.entry(step.key().clone()).or_default();
            *bytes -= copy.length();
            let result = optimistic::apply(&mut step, copy, self.now_ms);
            *bytes += copy.length();
            written.extend(result.has_changed().then(|| step.key().clone()));
            results.push(result);
        }
        if *bytes > TRANSACTION_BYTES_MAX {
            return Err(Reply::error(TOO_LARGE));
        }
        Ok(Ok(reply.unwrap_or_else(|| (plan.reply)(results))))
    }

    /// The cluster checks the commit, too. But there, one forbidden write would fail the other scripts of the batch.
    fn check_permissions(&self, steps: &[TransactionOperation]) -> Result<(), Reply> {
        let writes = steps.iter().filter(|step| step.writes()).map(|step| Action::Write(step.key()));
        let mut actions = writes.chain(steps.iter().map(|step| Action::Read(step.key())));
        let checked = actions.try_for_each(|action| self.gateway.principal().check_shared(&action));
        checked.map_err(|denied| Reply::error(format!("NOPERM {denied}")))
    }

    /// Makes the keys of these steps a part of the transaction.
    fn touch(&mut self, steps: &[TransactionOperation]) -> Result<(), Reply> {
        let keys = || steps.iter().map(TransactionOperation::key);
        let unread: BTreeSet<Bytes> = keys().filter(|key| !self.originals.contains_key(*key)).cloned().collect();
        if !unread.is_empty() {
            self.read_more(unread)?;
        }
        for key in keys() {
            self.progress.touched.entry(key.clone()).or_insert_with(|| {
                self.progress.bytes += 2 * key.len() + self.originals[key].length();
                self.originals[key].clone()
            });
        }
        Ok(())
    }

    fn read_more(&mut self, keys: BTreeSet<Bytes>) -> Result<(), Reply> {
        if self.mode == Mode::Shared && self.later_reads >= SHARED_READS_MAX {
            return Err(Reply::error(MUST_RUN_ALONE));
        }
        if self.originals.len() + keys.len() > TRANSACTION_KEYS_MAX || self.original_bytes > TRANSACTION_BYTES_MAX {
            return Err(Reply::error(TOO_LARGE));
        }
        let gateway = self.gateway.clone();
        let copies =
            lua::wait(async move { optimistic::read(&gateway, Vec::new(), &keys).await })??.ok_or(Reply::NullList)?;
        self.later_reads += 1;
        self.original_bytes += copies.values().map(KeyState::length).sum::<usize>();
        self.originals.extend(copies);
        Ok(())
    }

    /// P35 (scripts). Returns false, and changes nothing, if a touched key or a listed range has changed since it was read.
    pub(super) async fn commit(self) -> Result<bool, Reply> {
        let Progress { touched, written, .. } = self.progress;
        if touched.is_empty() || written.is_empty() && self.later_reads == 0 {
            return Ok(true);
        }
        let unchanged = touched.keys().map(|key| (key.clone(), optimistic::unchanged(&self.originals[key])));
        let conditions = unchanged.chain(self.watched).collect();
        let writes = touched.into_iter().filter(|(key, _)| written.contains(key)).map(|(key, copy)| {
            let lifetime = match copy.lifetime {
                lifetime if lifetime == self.originals[&key].lifetime => NewLifetime::Kept,
                lifetime => lifetime.map_or(NewLifetime::Unlimited, NewLifetime::Begins),
            };
            edit(key, copy.record.map_or(Edit::Delete, |record| Edit::Set { value: record.value, lifetime }))
        });
        let writes = writes.collect();
        self.gateway.commit(conditions, self.ranges, writes).await
    }
}

/// Lets a script see only those errors that Redis would give too. After any other, Redis would have gone on.
fn as_in_redis(reply: Reply) -> Result<Reply, Reply> {
    match reply {
        Reply::Error(text) if !REDIS_ERRORS.iter().any(|known| text.starts_with(known)) => {
            Err(Reply::error(format!("ERR the script had no effect: {}", text.trim_start_matches("ERR "))))
        }
        reply => Ok(reply),
    }
}
