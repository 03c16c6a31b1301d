//! Runs Lua 5.1 without files, network or bytecode, and within limits on time and memory.
//!
//! `sandbox.lua` lists all that a script can see. `values`, `numbers` and `json` convert Lua's values, `patterns` searches strings, and `meter`
//! ends scripts.

mod json;
mod meter;
mod numbers;
mod patterns;
mod values;

pub(super) use meter::{Mode, wait};

use super::job::Call;
use super::store::{Script, digest};
use crate::gateway::failure;
use crate::reply::Reply;
use bytes::Bytes;
use mlua::chunk::ChunkMode;
use mlua::{Function, HookTriggers, Lua, LuaOptions, LuaString, StdLib, Table, Value, VmState};
use std::cell::RefCell;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

/// For one script, with its garbage.
const MEMORY_BYTES_MAX: usize = 32 << 20;
/// A sandbox that has grown larger is not used again.
const KEPT_BYTES_MAX: usize = 1 << 20;
const INSTRUCTIONS_PER_CHECK: u32 = 50;
const NO_MEMORY: &str = "ERR the script had no effect: it needs more than 32 MiB of memory";

/// Scripts that run at the same time.
static THREADS: Semaphore = Semaphore::const_new(32);

thread_local! {
    static SANDBOX: RefCell<Option<Sandbox>> = const { RefCell::new(None) };
}

/// Carries out `redis.call`, which has at least one word. An `Err` ends the script.
type Host<'a> = &'a mut dyn FnMut(Vec<Bytes>) -> Result<Reply, Reply>;

/// Runs scripts apart from the threads that serve connections and heartbeats.
pub(super) async fn on_thread<T: Send + 'static>(
    begin_by: Instant,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Reply> {
    let busy = |_| failure(types::ErrorCode::Overloaded, "too many scripts are running at this node");
    let permit = timeout_at(begin_by, THREADS.acquire()).await.map_err(busy)?;
    let ended = tokio::task::spawn_blocking(move || (work(), permit).0).await;
    ended.map_err(|error| Reply::error(format!("ERR the script had no effect: {error}")))
}

/// Returns the script's reply, which may be an error that it has raised.
///
/// # Errors
/// If the script must have no effect.
pub(super) fn run(call: &Call, mode: Mode, host: Host<'_>) -> Result<Reply, Reply> {
    in_sandbox(mode, |sandbox| sandbox.run(call, host))
}

/// # Errors
/// If the script is not valid Lua.
pub(super) fn check(script: &Script) -> Result<(), Reply> {
    in_sandbox(Mode::Alone, |sandbox| sandbox.compile(script).map(drop))
}

fn in_sandbox<T>(mode: Mode, work: impl FnOnce(&Sandbox) -> mlua::Result<T>) -> Result<T, Reply> {
    let explain = |error: mlua::Error| match cause(&error) {
        mlua::Error::MemoryError(_) => Reply::error(NO_MEMORY),
        mlua::Error::SyntaxError { message, .. } => {
            Reply::error(format!("ERR Error compiling script (new function): {message}"))
        }
        other => Reply::error(format!("ERR the script had no effect: {other}")),
    };
    let sandbox = SANDBOX.take().map_or_else(Sandbox::new, Ok).map_err(explain)?;
    let result = meter::measure(mode, || work(&sandbox))?.map_err(explain)?;
    SANDBOX.set(Some(sandbox).filter(|sandbox| sandbox.lua.used_memory() <= KEPT_BYTES_MAX));
    Ok(result)
}

fn cause(error: &mlua::Error) -> &mlua::Error {
    if let mlua::Error::CallbackError { cause: inner, .. } = error { cause(inner) } else { error }
}

/// A script that has not set a seed gets a random one.
fn random(_: &Lua, state: Option<u64>) -> mlua::Result<(u64, f64)> {
    state.map_or_else(getrandom::u64, Ok).map(numbers::random).map_err(mlua::Error::runtime)
}

/// What `pcall` returns for an error. It can't catch the end of the time, the memory or the stack.
fn caught(lua: &Lua, error: Value) -> mlua::Result<Value> {
    meter::check()?;
    let text = match &error {
        Value::String(text) if *text == "not enough memory" => return Err(meter::halt(Reply::error(NO_MEMORY))),
        Value::String(text) if text.as_bytes().ends_with(b"stack overflow") => {
            return Err(meter::refuse("its calls are nested too deeply"));
        }
        Value::Error(error) => match cause(error) {
            mlua::Error::MemoryError(_) => return Err(meter::halt(Reply::error(NO_MEMORY))),
            mlua::Error::RuntimeError(text) => text.clone(),
            other => other.to_string(),
        },
        _ => return Ok(error),
    };
    lua.create_string(text).map(Value::String)
}

/// Scripts can change nothing in it, so those of all users may use it, one after the other.
struct Sandbox {
    /// From `sandbox.lua`.
    run: Function,
    environment: Table,
    /// Functions by digest.
    compiled: Table,
    lua: Lua,
}

impl Sandbox {
    fn new() -> mlua::Result<Sandbox> {
        let lua = Lua::new_with(StdLib::TABLE | StdLib::STRING | StdLib::MATH, LuaOptions::default())?;
        let native = lua.create_table_from([
            ("caught", lua.create_function(caught)?),
            ("halt", lua.create_function(|_, why: String| Err::<(), _>(meter::refuse(&why)))?),
            ("seed", lua.create_function(|_, seed| Ok(numbers::seed(seed)))?),
            ("random", lua.create_function(random)?),
            ("find", lua.create_function(patterns::find)?),
            ("encode", lua.create_function(json::encode)?),
            ("decode", lua.create_function(json::decode)?),
            ("sha1hex", lua.create_function(|lua, text: LuaString| lua.create_string(digest(&text.as_bytes())))?),
        ])?;
        lua.load(include_str!("strings.lua")).set_name("@string").call::<()>(&native)?;
        let (run, environment) = lua.load(include_str!("sandbox.lua")).set_name("@redis").call((
            native,
            Value::NULL,
            crate::server_info::REDIS_VERSION,
        ))?;
        let often = HookTriggers::new().every_nth_instruction(INSTRUCTIONS_PER_CHECK);
        lua.set_global_hook(often, |_, _| meter::check().map(|()| VmState::Continue))?;
        lua.set_memory_limit(MEMORY_BYTES_MAX)?;
        Ok(Sandbox { run, environment, compiled: lua.create_table()?, lua })
    }

    fn compile(&self, script: &Script) -> mlua::Result<Function> {
        let digest = self.lua.create_string(&script.digest)?;
        if let Some(function) = self.compiled.raw_get(&digest)? {
            return Ok(function);
        }
        let chunk = self.lua.load(script.parts().1).set_name("@user_script").set_mode(ChunkMode::Text);
        let function = chunk.set_environment(self.environment.clone()).into_function()?;
        self.compiled.raw_set(digest, &function)?;
        Ok(function)
    }

    fn run(&self, call: &Call, host: Host<'_>) -> mlua::Result<Reply> {
        let lua = &self.lua;
        let function = self.compile(&call.script)?;
        let [keys, arguments] = [&call.keys, &call.arguments].map(|words| values::strings(lua, words.iter()));
        let (has_returned, value): (bool, Value) = lua.scope(|scope| {
            let host = scope.create_function_mut(|lua, words: Table| {
                let reply = host(values::words(&words)?).map_err(meter::halt)?;
                meter::check()?;
                values::from_reply(lua, &reply)
            })?;
            self.run.call((function, host, keys?, arguments?))
        })?;
        Ok(match values::to_reply(&value)? {
            Reply::Error(text) if !has_returned => {
                Reply::error(format!("{text} script: {}", call.script.digest.escape_ascii()))
            }
            reply => reply,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply(text: &str) -> Result<Reply, Reply> {
        let (script, database) = (Script::new(text.as_bytes()).unwrap(), dispatcher::Database::default());
        let call = Call { script, keys: Vec::new(), arguments: Vec::new(), database, may_write: true };
        run(&call, Mode::Alone, &mut |words| Ok(Reply::Integer(words.len() as i64)))
    }

    /// Guards against a script that takes a thread forever, or ends the node.
    #[test]
    fn no_script_escapes_the_limits() {
        let powers: Vec<_> = (0..30).map(|bits| format!("[{}] = 1", 1 << bits)).collect();
        let sparse = format!("table.remove({{{}}}, 1)", powers.join(","));
        let scripts = [
            ("while true do pcall(function() while true do end end) end", "second"),
            ("xpcall(function() while true do end end, function() while true do end end)", "second"),
            ("return (('a'):rep(99)):find(('a*'):rep(30) .. 'b')", "second"),
            ("return (('a'):rep(4e6)):find(('a'):rep(2e6) .. 'b', 1, true)", "second"),
            ("local t, s = {}, ('a'):rep(1e6) for i = 1, 2e5 do t[i] = s end table.sort(t)", "second"),
            ("pcall(function() local s = 'a' while true do s = s .. s end end) return 1", "memory"),
            ("local t = {} t[1] = t return t", "nested"),
            ("local s, t = ('a'):rep(1e6), {} for i = 1, 1e4 do t[i] = s end return t", "8 MiB"),
            ("local s, t = ('a'):rep(1e6), {} for i = 1, 5e3 do t[i] = s end redis.call(unpack(t))", "8 MiB"),
            (
                "local s, t = '[' .. ('{},'):rep(6e5) .. '0]', {} for i = 1, 9 do t[i] = cjson.decode(s) end",
                "no effect",
            ),
            ("pcall(cjson.encode, ('a'):rep(3e6))", "JSON"),
            ("local t = {} t[1] = t return cjson.encode(t)", "nested"),
            ("return cjson.decode(('['):rep(1e5))", "nested"),
            (&sparse, "list"),
            ("return unpack({}, -2^31, 2^31 - 1)", "unpack"),
            ("table.insert({}, -2^31 + 1, 1)", "table.insert"),
            ("return (('a'):rep(1e5)):find(('a?'):rep(1e5))", "pattern"),
            ("local function f() string.gsub('a', 'a', f) end f()", "nested"),
            ("local function f() local _, e = pcall(f) error(e, 0) end f()", "nested"),
            ("\x1bLuaQ", "compiling"),
        ];
        for (script, expected) in scripts {
            let ended = reply(script);
            assert!(matches!(&ended, Err(Reply::Error(text)) if text.contains(expected)), "{script}: {ended:?}");
        }
    }

    /// Guards against a script that Redis would finish, and that ends here after its first writes.
    #[test]
    fn missing_names_end_a_script_without_effect() {
        let uses = "os.clock cjson.new redis.acl_check_cmd table.foreach bit cmsgpack loadstring getfenv setfenv newproxy \
                    collectgarbage ('').dump redis.setresp(3) pairs(redis) rawget(_G,'bit') getmetatable('')";
        for name in uses.split(' ') {
            let ended = reply(&format!("pcall(function() return {name} end)"));
            assert!(matches!(&ended, Err(Reply::Error(text)) if text.contains("no effect")), "{name}: {ended:?}");
        }
    }

    /// Guards against a way out of the sandbox, or into the scripts of other users.
    #[test]
    fn forbidden_things_are_errors() {
        let names = "io debug require loadfile dofile print";
        let scripts = [
            "leak = 1",
            "_G.leak = 1",
            "rawset(_G, 'leak', 1)",
            "redis.call = 1",
            "table.insert(math, 1)",
            "setmetatable(string, {})",
        ];
        for script in names.split(' ').map(|name| format!("return {name}")).chain(scripts.map(String::from)) {
            assert!(matches!(reply(&script), Ok(Reply::Error(_))), "{script}: {:?}", reply(&script));
        }
    }

    /// The bindings panic if Rust holds more than about 8,000 of Lua's values.
    #[test]
    fn a_command_can_have_thousands_of_arguments() {
        let script = "local t = {} for i = 1, 7990 do t[i] = 'k' .. i end return redis.call('del', unpack(t))";
        assert_eq!(reply(script), Ok(Reply::Integer(7991)));
    }
}
