//! All commands. To add one, write a function in the file of its family, and a line in [`COMMANDS`].

mod bits;
mod hashes;
mod keys;
mod lifetimes;
mod strings;

use super::arguments::{Arguments, Refusal};
use super::notifications::Kind;
use super::plan::Plan;
use rustc_hash::FxHashMap;
use std::sync::LazyLock;

pub(super) struct Command {
    /// In small letters.
    pub(super) name: &'static str,
    /// How many words a request has, with the command itself. If it is negative, that is the least number.
    pub(super) arity: i8,
    /// The place of the first key, of the last one, and the step between them. Negative places count from the end.
    pub(super) keys: (i8, i8, i8),
    pub(super) writes: bool,
    pub(super) task: Task,
}

/// What kind of command it is.
#[derive(Clone, Copy)]
pub(super) enum Task {
    /// Reads or writes the keys that it names.
    Keys(fn(Arguments) -> Result<Plan, Refusal>),
    /// Concerns all keys.
    AllKeys(AllKeys),
    /// Runs a script, which it names by its text or by its digest.
    Script { by_digest: bool },
    /// Concerns the connection or the server.
    Connection(Word),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum AllKeys {
    Scan,
    Match,
    Count,
    Random,
    DeleteDatabase,
    DeleteAll,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Word {
    Auth,
    Client,
    Cluster,
    Command,
    Config,
    Discard,
    Echo,
    Exec,
    Hello,
    Info,
    Multi,
    Ping,
    Quit,
    ReadOnly,
    Reset,
    Script,
    Select,
    Subscribe(Kind),
    Time,
    Unsubscribe(Kind),
    Unwatch,
    Wait,
    Watch,
}

const fn on(
    name: &'static str,
    arity: i8,
    keys: (i8, i8, i8),
    writes: bool,
    run: fn(Arguments) -> Result<Plan, Refusal>,
) -> Command {
    Command { name, arity, keys, writes, task: Task::Keys(run) }
}

const fn read(name: &'static str, arity: i8, run: fn(Arguments) -> Result<Plan, Refusal>) -> Command {
    on(name, arity, (1, 1, 1), false, run)
}

const fn write(name: &'static str, arity: i8, run: fn(Arguments) -> Result<Plan, Refusal>) -> Command {
    on(name, arity, (1, 1, 1), true, run)
}

const fn all_keys(name: &'static str, arity: i8, task: AllKeys) -> Command {
    let writes = matches!(task, AllKeys::DeleteDatabase | AllKeys::DeleteAll);
    Command { name, arity, keys: (0, 0, 0), writes, task: Task::AllKeys(task) }
}

const fn script(name: &'static str, writes: bool, by_digest: bool) -> Command {
    Command { name, arity: -3, keys: (0, 0, 0), writes, task: Task::Script { by_digest } }
}

const fn connection(name: &'static str, arity: i8, word: Word) -> Command {
    Command { name, arity, keys: (0, 0, 0), writes: false, task: Task::Connection(word) }
}

pub(super) static COMMANDS: &[Command] = &[
    write("append", 3, strings::append),
    connection("auth", -2, Word::Auth),
    read("bitcount", -2, bits::count),
    connection("client", -2, Word::Client),
    connection("cluster", -2, Word::Cluster),
    connection("command", -1, Word::Command),
    connection("config", -2, Word::Config),
    on("copy", -3, (1, 2, 1), true, keys::copy),
    all_keys("dbsize", 1, AllKeys::Count),
    write("decr", 2, strings::decrement),
    write("decrby", 3, strings::decrement_by),
    on("del", -2, (1, -1, 1), true, keys::delete),
    write("delex", -2, keys::delete_if),
    connection("discard", 1, Word::Discard),
    connection("echo", 2, Word::Echo),
    script("eval", true, false),
    script("eval_ro", false, false),
    script("evalsha", true, true),
    script("evalsha_ro", false, true),
    connection("exec", 1, Word::Exec),
    on("exists", -2, (1, -1, 1), false, keys::exist),
    write("expire", -3, lifetimes::expire_in_seconds),
    write("expireat", -3, lifetimes::expire_at_seconds),
    read("expiretime", 2, lifetimes::end_in_seconds),
    all_keys("flushall", -1, AllKeys::DeleteAll),
    all_keys("flushdb", -1, AllKeys::DeleteDatabase),
    read("get", 2, strings::get),
    read("getbit", 3, bits::get),
    write("getdel", 2, strings::get_and_delete),
    write("getex", -2, strings::get_and_expire),
    read("getrange", 4, strings::get_range),
    write("getset", 3, strings::get_and_set),
    write("hdel", -3, hashes::delete),
    connection("hello", -1, Word::Hello),
    read("hexists", 3, hashes::exists),
    read("hget", 3, hashes::get),
    read("hgetall", 2, hashes::get_all),
    write("hincrby", 4, hashes::increment_by),
    write("hincrbyfloat", 4, hashes::increment_by_float),
    read("hkeys", 2, hashes::names),
    read("hlen", 2, hashes::count),
    read("hmget", -3, hashes::get_many),
    write("hmset", -4, hashes::set_many),
    read("hscan", -3, hashes::scan),
    write("hset", -4, hashes::set),
    write("hsetnx", 4, hashes::set_if_absent),
    read("hstrlen", 3, hashes::length),
    read("hvals", 2, hashes::values),
    write("incr", 2, strings::increment),
    write("incrby", 3, strings::increment_by),
    write("incrbyfloat", 3, strings::increment_by_float),
    connection("info", -1, Word::Info),
    all_keys("keys", 2, AllKeys::Match),
    on("mget", -2, (1, -1, 1), false, strings::get_many),
    on("mset", -3, (1, -1, 2), true, strings::set_many),
    on("msetnx", -3, (1, -1, 2), true, strings::set_many_if_absent),
    connection("multi", 1, Word::Multi),
    write("persist", 2, lifetimes::persist),
    write("pexpire", -3, lifetimes::expire_in_milliseconds),
    write("pexpireat", -3, lifetimes::expire_at_milliseconds),
    read("pexpiretime", 2, lifetimes::end_in_milliseconds),
    connection("ping", -1, Word::Ping),
    write("psetex", 4, strings::set_for_milliseconds),
    connection("psubscribe", -2, Word::Subscribe(Kind::Pattern)),
    read("pttl", 2, lifetimes::milliseconds_left),
    connection("punsubscribe", -1, Word::Unsubscribe(Kind::Pattern)),
    connection("quit", -1, Word::Quit),
    all_keys("randomkey", 1, AllKeys::Random),
    connection("readonly", 1, Word::ReadOnly),
    connection("readwrite", 1, Word::ReadOnly),
    on("rename", 3, (1, 2, 1), true, keys::rename),
    on("renamenx", 3, (1, 2, 1), true, keys::rename_if_absent),
    connection("reset", 1, Word::Reset),
    all_keys("scan", -2, AllKeys::Scan),
    connection("script", -2, Word::Script),
    connection("select", 2, Word::Select),
    write("set", -3, strings::set),
    write("setbit", 4, bits::set),
    write("setex", 4, strings::set_for_seconds),
    write("setnx", 3, strings::set_if_absent),
    write("setrange", 4, strings::set_range),
    read("strlen", 2, strings::length),
    connection("subscribe", -2, Word::Subscribe(Kind::Channel)),
    read("substr", 4, strings::get_range),
    connection("time", 1, Word::Time),
    on("touch", -2, (1, -1, 1), false, keys::exist),
    read("ttl", 2, lifetimes::seconds_left),
    read("type", 2, keys::kind),
    on("unlink", -2, (1, -1, 1), true, keys::delete),
    connection("unsubscribe", -1, Word::Unsubscribe(Kind::Channel)),
    connection("unwatch", 1, Word::Unwatch),
    connection("wait", 3, Word::Wait),
    connection("watch", -2, Word::Watch),
];

static BY_NAME: LazyLock<FxHashMap<&[u8], &Command>> =
    LazyLock::new(|| COMMANDS.iter().map(|command| (command.name.as_bytes(), command)).collect());

/// The longest name of a command.
const NAME_BYTES_MAX: usize = 16;

/// The command with this name, in any case.
pub(super) fn find(name: &[u8]) -> Option<&'static Command> {
    let mut small = [0; NAME_BYTES_MAX];
    let small = small.get_mut(..name.len())?;
    small.copy_from_slice(name);
    small.make_ascii_lowercase();
    BY_NAME.get(&*small).copied()
}

impl Command {
    /// Whether a RESP2 connection can send it while it has subscriptions.
    pub(super) fn is_for_subscribers(&self) -> bool {
        use Word::{Ping, Quit, Reset, Subscribe, Unsubscribe};
        matches!(self.task, Task::Connection(Subscribe(_) | Unsubscribe(_) | Ping | Quit | Reset))
    }

    /// Whether a client may send it before `AUTH`.
    pub(super) fn is_open_to_anonymous(&self) -> bool {
        use Word::{Auth, Hello, Ping, Quit, Reset};
        matches!(self.task, Task::Connection(Auth | Hello | Ping | Quit | Reset))
    }

    /// Whether a request with so many words is possible.
    pub(super) fn takes(&self, words: usize) -> bool {
        let arity = usize::from(self.arity.unsigned_abs());
        if self.arity < 0 { words >= arity } else { words == arity }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a command that is listed but can't be found.
    #[test]
    fn every_command_has_its_name() {
        for command in COMMANDS {
            let found = find(command.name.to_uppercase().as_bytes()).unwrap();
            assert!(std::ptr::eq(found, command), "{} is listed twice", command.name);
        }
        assert!(find(b"").is_none() && find(&[b'x'; 99]).is_none());
    }
}
