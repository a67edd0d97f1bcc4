//! Runs one script in a new Lua state, on a thread for scripts.
//!
//! The state has no library that reaches files or the system. `prelude.lua` builds the rest of the sandbox.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::{Arc, mpsc};

use bytes::Bytes;
use mlua::chunk::ChunkMode;
use mlua::{Error, Function, HookTriggers, Lua, LuaOptions, Result, StdLib, Table, Value, VmState};
use nodedb_bridge::threads::Place;
use nodedb_types::Failure;
use tokio::sync::mpsc::UnboundedSender;

use super::library::Registered;
use super::meter::{Meter, out_of_memory};
use super::native::{Arguments, Native, PCALL, Returned, State, Vm, cause, type_of};
use super::registry::Scripts;
use super::{api, bits, convert, json, msgpack, standard, structs};
use crate::definition::Definition;
use crate::reply::{Reply, Version};

/// The longest text that is compiled. The compiler cannot be interrupted.
pub const SOURCE_BYTES_MAX: usize = 1 << 20;
/// The most instructions between two checks of the limits. About so many can build a string of many megabytes.
const INSTRUCTIONS_PER_CHECK_MAX: usize = 32;
/// The bytes that the instructions between two checks may read, if each of them reads all of the script's memory.
const BYTES_PER_CHECK: usize = 128 << 20;
/// The name of a script in its error messages.
const SCRIPT_NAME: &str = "@user_script";
const LIBRARY_NAME: &str = "@user_function";
/// Frames that are searched for the line of an error.
const FRAMES_MAX: usize = 16;

/// A script with its arguments.
pub struct Invocation {
    pub source: Bytes,
    /// The SHA-1 digest of a script in hexadecimal digits, or the name of a function or a library.
    pub digest: String,
    /// The position in `source` behind a first line that begins with `#!`.
    pub code_start: usize,
    pub keys: Vec<Bytes>,
    pub arguments: Vec<Bytes>,
    pub is_read_only: bool,
    pub purpose: Purpose,
}

/// What the interpreter does with the source of an [`Invocation`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// Runs a script.
    Script,
    /// Only compiles a script, as `SCRIPT LOAD` does. The reply is its digest.
    Check,
    /// Runs a library, which registers its functions.
    Library,
    /// Runs a library, and then calls one of its functions.
    Function,
}

impl Purpose {
    fn is_script(self) -> bool {
        matches!(self, Purpose::Script | Purpose::Check)
    }

    fn chunk_name(self) -> &'static str {
        if self.is_script() {
            SCRIPT_NAME
        } else {
            LIBRARY_NAME
        }
    }
}

/// The result of a script that the server has not stopped.
pub struct Outcome {
    pub reply: Reply,
    /// Whether the script has no syntax error.
    pub is_compiled: bool,
    /// The functions that a library has registered.
    pub functions: Vec<Registered>,
}

/// A message from the interpreter to the connection. The interpreter waits for the reply to each, so at most one is queued.
pub enum Event {
    /// Runs a command. The reply is encoded in this version of the protocol.
    Call(Vec<Bytes>, Version),
    /// Asks whether the role may run a command. The reply is one byte, 1 or 0.
    Check(Definition),
    Done(nodedb_types::Result<Outcome>),
}

/// The interpreter's link to the connection that runs its commands.
pub struct Host {
    pub events: UnboundedSender<Event>,
    pub replies: mpsc::Receiver<Vec<u8>>,
    pub scripts: Arc<Scripts>,
    pub place: Place,
    /// Who pays for the script's lines of the log.
    pub author: nodedb_bridge::budget::log::Author,
}

/// Sends an event to the connection, and waits for the reply. Stops the script if the connection has given it up.
pub fn ask(vm: Vm<'_>, event: Event) -> Result<Vec<u8>> {
    let host = &vm.state.host;
    let wait = || {
        host.events.send(event).ok()?;
        host.replies.recv().ok()
    };
    let reply = host.scripts.aside(&host.place, wait);
    let given_up = || Failure::internal("the connection has given up the script");
    reply.ok_or_else(|| vm.state.meter.fail(given_up()))
}

/// Runs a script, and sends its outcome to the connection. `seed` starts `math.random`. `version` is the client's protocol.
pub fn run(invocation: Arc<Invocation>, host: Host, meter: Meter, seed: u64, version: Version) {
    // A script waits for each of its commands while it holds locks. A short time slice lets it continue sooner.
    nodedb_bridge::schedule::prompt();
    let state = Rc::new(State {
        meter,
        host,
        version: Cell::new(Version::Resp2),
        random: Cell::new(xxhash_rust::xxh3::xxh3_64(&seed.to_le_bytes())),
        json: Cell::default(),
        registered: RefCell::new((!invocation.purpose.is_script()).then(Vec::new)),
    });
    let libraries = StdLib::TABLE | StdLib::STRING | StdLib::MATH;
    let created = Lua::new_with(libraries, LuaOptions::new());
    let outcome = match &created {
        Ok(lua) => evaluate(Vm { lua, state: &state }, &invocation, version),
        Err(error) => Err(error.clone()),
    };
    let outcome = match state.meter.failure() {
        Some(failure) => Err(failure),
        None => outcome.map_err(|error| match cause(&error) {
            Error::MemoryError(_) => out_of_memory(),
            other => Failure::internal(format!("the interpreter of a script failed: {other}")),
        }),
    };
    // The state is usually freed last, so that the script's locks do not wait for that. But a script that was stopped may
    // hold all the memory of its role, which the client's next command needs.
    let events = state.host.events.clone();
    if outcome.is_err() {
        drop((created, state));
    }
    // The connection may be gone.
    let _ = events.send(Event::Done(outcome));
}

fn evaluate(vm: Vm<'_>, invocation: &Invocation, version: Version) -> Result<Outcome> {
    vm.check(0)?;
    let (purpose, mut functions) = (invocation.purpose, Vec::new());
    let compiled = compile(
        vm,
        &invocation.source[invocation.code_start..],
        purpose.chunk_name(),
    )?;
    let is_compiled = compiled.is_ok();
    let reply = match compiled {
        Err(text) if purpose.is_script() => {
            Reply::error(format!("ERR Error compiling script (new function): {text}"))
        }
        Err(text) => Reply::error(format!("ERR Error compiling function: {text}")),
        Ok(_) if purpose == Purpose::Check => Reply::text(invocation.digest.clone()),
        Ok(code) => {
            let xpcall: Function = vm.lua.globals().raw_get("xpcall")?;
            let natives = confine(vm, invocation)?;
            let run = |code: Function| call(vm, (&xpcall, &natives), code, invocation);
            let mut result = run(code)?;
            if let Some(registered) = vm.state.registered.take() {
                functions = registered;
                result = match result {
                    Err(text) => Err(format!("ERR Error registering functions: {text}")),
                    Ok(_) if purpose == Purpose::Library => Ok(Value::Nil),
                    Ok(_) => match api::callback(vm, &invocation.digest)? {
                        Some(function) => {
                            let arguments = (
                                list(vm, &invocation.keys)?,
                                list(vm, &invocation.arguments)?,
                            );
                            let bind: Function = natives.raw_get("bind")?;
                            run(bind.call((function, arguments.0, arguments.1))?)?
                        }
                        None => Err("ERR Function not found".to_owned()),
                    },
                };
            }
            match result {
                Ok(value) => convert::to_reply(vm, &value, version)?,
                Err(text) => Reply::error(text),
            }
        }
    };
    Ok(Outcome {
        reply,
        is_compiled,
        functions,
    })
}

/// Calls a function without arguments. The inner error is the text of an error reply.
fn call(
    vm: Vm<'_>,
    (xpcall, natives): (&Function, &Table),
    code: Function,
    invocation: &Invocation,
) -> Result<std::result::Result<Value, String>> {
    let handler: Function = natives.raw_get("describe")?;
    let text = match xpcall.call::<(bool, Value)>((code, handler))? {
        (true, value) => return Ok(Ok(value)),
        (false, Value::Table(described)) => {
            let text: mlua::LuaString = described.raw_get("err")?;
            let line: Option<usize> = described.raw_get("line")?;
            let place = line.map(|line| {
                let (digest, name) = (&invocation.digest, invocation.purpose.chunk_name());
                format!(" script: {digest}, on {name}:{line}.")
            });
            text.to_string_lossy() + &place.unwrap_or_default()
        }
        // Lua calls no handler when it lacks memory, or when the handler itself has failed.
        (false, other) => format!("ERR {}", text_of(vm, vm.caught(other)?)?),
    };
    Ok(Err(text))
}

fn list(vm: Vm<'_>, words: &[Bytes]) -> Result<Table> {
    let table = vm.lua.create_table_with_capacity(words.len(), 0)?;
    for (at, word) in words.iter().enumerate() {
        vm.scan(word.len())?;
        table.raw_seti(at + 1, vm.string(word)?)?;
    }
    Ok(table)
}

/// Compiles Lua source text. The inner error is a syntax error. Bytecode is refused, because Lua does not verify it.
pub fn compile(
    vm: Vm<'_>,
    source: &[u8],
    name: &str,
) -> Result<std::result::Result<Function, String>> {
    if source.first() == Some(&0x1b) {
        return Ok(Err("binary chunks cannot be loaded".to_owned()));
    }
    if source.len() > SOURCE_BYTES_MAX {
        return Ok(Err("the chunk is too long, the limit is 1 MB".to_owned()));
    }
    // The parser of Lua 5.1 does not protect the name of the chunk from the garbage collector (CVE-2025-49844).
    vm.lua.gc_stop();
    let chunk = vm.lua.load(source).set_name(name);
    let compiled = chunk.set_mode(ChunkMode::Text).into_function();
    vm.lua.gc_restart();
    vm.check(0)?;
    match compiled {
        Ok(function) => Ok(Ok(function)),
        Err(Error::SyntaxError { message, .. }) => Ok(Err(message)),
        Err(error) => Err(error),
    }
}

/// The functions that only `prelude.lua` and this module see.
const NATIVES: &[(&str, Native)] = &[
    ("caught", caught),
    ("check", |call| call.vm.check(0).map(|()| Vec::new())),
    ("describe", describe),
    ("open", open),
];

/// Builds the sandbox, and starts checking the limits. Returns the table of [`NATIVES`].
fn confine(vm: Vm<'_>, invocation: &Invocation) -> Result<Table> {
    let (lua, globals) = (vm.lua, vm.lua.globals());
    lua.set_named_registry_value(PCALL, globals.raw_get::<Function>("pcall")?)?;
    if invocation.purpose.is_script() {
        globals.raw_set("KEYS", list(vm, &invocation.keys)?)?;
        globals.raw_set("ARGV", list(vm, &invocation.arguments)?)?;
    }
    let natives = vm.library(NATIVES)?;
    let prelude = compile(vm, include_bytes!("prelude.lua"), "=library")?;
    let prelude = prelude.map_err(Error::runtime)?;
    prelude.call::<()>((natives.clone(), vm.library(standard::FUNCTIONS)?))?;
    watch(lua, vm.state.clone())?;
    Ok(natives)
}

/// Sets the hook that checks the limits. One instruction can compare or copy a string of any size, so the checks get more
/// frequent as the script's memory grows.
fn watch(lua: &Lua, state: Rc<State>) -> Result<()> {
    let interval_for = |bytes: usize| {
        (BYTES_PER_CHECK / bytes.next_power_of_two()).clamp(1, INSTRUCTIONS_PER_CHECK_MAX)
    };
    let interval = interval_for(lua.used_memory());
    let triggers = HookTriggers::new().every_nth_instruction(interval as u32);
    lua.set_global_hook(triggers, move |lua, _| {
        let bytes = lua.used_memory();
        // The clock is read once for each 16 MB that the instructions can have read.
        state.meter.tick(lua, interval * bytes / 4096, 0)?;
        if interval_for(bytes) != interval {
            watch(lua, state.clone())?;
        }
        Ok(VmState::Continue)
    })
}

/// Returns the value that a script sees for an error, and whether the script must stop.
fn caught(call: &Arguments<'_>) -> Returned {
    let value = call.vm.caught(call.get(0))?;
    let must_stop = call.vm.state.meter.failure().is_some();
    Ok(vec![value, Value::Boolean(must_stop)])
}

/// Returns the library with the given name, or nothing. A script pays only for those that it uses.
fn open(call: &Arguments<'_>) -> Returned {
    let Value::String(name) = call.get(0) else {
        return Ok(Vec::new());
    };
    let library = match &name.as_bytes()[..] {
        b"redis" => api::open(call.vm)?,
        b"cjson" => json::open(call.vm)?,
        b"cmsgpack" => call.vm.library(msgpack::FUNCTIONS)?,
        b"struct" => call.vm.library(structs::FUNCTIONS)?,
        b"bit" => call.vm.library(bits::FUNCTIONS)?,
        _ => return Ok(Vec::new()),
    };
    Ok(vec![Value::Table(library)])
}

/// The handler of a script's uncaught error. Returns a table with the text of the error reply and the script's line.
fn describe(call: &Arguments<'_>) -> Returned {
    let vm = call.vm;
    let line = (1..FRAMES_MAX).find_map(|level| {
        let found = vm.lua.inspect_stack(level, |frame| {
            let is_script = matches!(
                frame.source().source.as_deref(),
                Some(SCRIPT_NAME | LIBRARY_NAME)
            );
            frame.current_line().filter(|_| is_script)
        });
        found.flatten()
    });
    let text = match vm.caught(call.get(0))? {
        Value::Table(table) => match table.raw_get::<Value>("err")? {
            Value::String(text) => text.to_string_lossy(),
            _ => "ERR unknown error".to_owned(),
        },
        other => {
            let text = text_of(vm, other)?;
            // A position inside the prelude would tell the script's author nothing.
            let own = text.strip_prefix("library:");
            match own.and_then(|rest| rest.split_once(": ")) {
                Some((_, rest)) => format!("ERR user_script:{}: {rest}", line.unwrap_or(1)),
                None => format!("ERR {text}"),
            }
        }
    };
    let described = vm.lua.create_table()?;
    described.raw_set("err", text)?;
    described.raw_set("line", line)?;
    Ok(vec![Value::Table(described)])
}

fn text_of(vm: Vm<'_>, value: Value) -> Result<String> {
    if let Value::Boolean(flag) = value {
        return Ok(flag.to_string());
    }
    let kind = type_of(&value);
    let text = vm.lua.coerce_string(value)?;
    Ok(text.map_or_else(|| kind.to_owned(), |text| text.to_string_lossy()))
}
