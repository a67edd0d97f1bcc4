//! The table `redis` of a script.

use bytes::Bytes;
use mlua::{Function, Result, Table, Value};

use super::convert;
use super::interpreter::{Event, ask};
use super::library::{Registered, is_name};
use super::native::{Arguments, Native, Returned, Vm, general, number_of};
use crate::definition;
use crate::reply::Version;
use crate::request::REQUEST_BYTES_MAX;
use crate::server::REDIS_VERSION;

/// The longest message that a script writes to the log, in bytes.
const LOGGED_BYTES_MAX: usize = 1024;

const FUNCTIONS: &[(&str, Native)] = &[
    ("acl_check_cmd", may_run),
    ("call", |call| command(call, true)),
    ("pcall", |call| command(call, false)),
    ("error_reply", error_reply),
    ("status_reply", status_reply),
    ("sha1hex", sha1_hex),
    ("log", log),
    ("setresp", set_protocol),
    ("set_repl", set_replication),
    // The writes of a script are always replicated, and not the script.
    ("replicate_commands", |_| Ok(vec![Value::Boolean(true)])),
    // Redis answers like this while its debugger is off.
    ("breakpoint", |_| Ok(vec![Value::Boolean(false)])),
    ("debug", |_| Ok(Vec::new())),
];

const CONSTANTS: &[(&str, i64)] = &[
    ("LOG_DEBUG", 0),
    ("LOG_VERBOSE", 1),
    ("LOG_NOTICE", 2),
    ("LOG_WARNING", 3),
    ("REPL_NONE", 0),
    ("REPL_AOF", 1),
    ("REPL_SLAVE", 2),
    ("REPL_REPLICA", 2),
    ("REPL_ALL", 3),
];

/// Creates the table `redis`.
pub fn open(vm: Vm<'_>) -> Result<Table> {
    let table = vm.library(FUNCTIONS)?;
    if vm.state.registered.borrow().is_some() {
        const NAME: &str = "register_function";
        let own = vm.library(&[(NAME, register as Native)])?;
        table.raw_set(NAME, own.raw_get::<Function>(NAME)?)?;
    }
    for (name, value) in CONSTANTS {
        table.raw_set(*name, *value)?;
    }
    let parts = REDIS_VERSION.split('.').flat_map(str::parse::<i64>);
    table.raw_set(
        "REDIS_VERSION_NUM",
        parts.fold(0, |all, part| all << 8 | part),
    )?;
    table.raw_set("REDIS_VERSION", REDIS_VERSION)?;
    Ok(table)
}

fn error_table(vm: Vm<'_>, text: &str) -> Result<Value> {
    vm.tagged("err", vm.string(format!("ERR {text}"))?)
}

fn raise(call: &Arguments<'_>, text: &str) -> Returned {
    Err(call.vm.throw(error_table(call.vm, text)?))
}

/// The words of a command, or what is wrong with them.
fn words(call: &Arguments<'_>) -> Result<std::result::Result<Vec<Bytes>, &'static str>> {
    if call.values.is_empty() {
        return Ok(Err(
            "Please specify at least one argument for this redis lib call",
        ));
    }
    let (mut words, mut bytes) = (Vec::with_capacity(call.values.len()), 0);
    for value in &call.values {
        let word = match (value, number_of(value)) {
            (Value::String(text), _) => Bytes::copy_from_slice(&text.as_bytes()),
            (_, Some(x)) => general(x, 17).into(),
            _ => {
                return Ok(Err(
                    "Lua redis lib command arguments must be strings or integers",
                ));
            }
        };
        bytes += word.len();
        if bytes > REQUEST_BYTES_MAX {
            return Ok(Err("the command is too large"));
        }
        call.vm.tick(bytes)?;
        words.push(word);
    }
    Ok(Ok(words))
}

/// `redis.call`, which raises an error reply, and `redis.pcall`, which returns it.
fn command(call: &Arguments<'_>, raises: bool) -> Returned {
    let vm = call.vm;
    if vm.state.registered.borrow().is_some() {
        return raise(call, "commands cannot be called while a library is loaded");
    }
    let (value, is_error) = match words(call)? {
        Ok(words) => {
            let reply = ask(vm, Event::Call(words, vm.state.version.get()))?;
            (convert::from_reply(vm, &reply)?, reply.starts_with(b"-"))
        }
        Err(text) => (error_table(vm, text)?, true),
    };
    if is_error && raises {
        Err(vm.throw(value))
    } else {
        Ok(vec![value])
    }
}

/// The entry of Lua's registry that holds a registered function.
fn slot_of(name: &str) -> String {
    format!("function {}", name.to_ascii_lowercase())
}

/// Returns the function that the library has registered under `name`.
pub fn callback(vm: Vm<'_>, name: &str) -> Result<Option<Function>> {
    vm.lua.named_registry_value(&slot_of(name))
}

/// `redis.register_function`, with a name and a function, or with a table of named arguments.
fn register(call: &Arguments<'_>) -> Returned {
    let vm = call.vm;
    let [name, function, description, flags] = match &call.values[..] {
        [name, function] => [name.clone(), function.clone(), Value::Nil, Value::Nil],
        [Value::Table(named)] => [
            named.raw_get::<Value>("function_name")?,
            named.raw_get::<Value>("callback")?,
            named.raw_get::<Value>("description")?,
            named.raw_get::<Value>("flags")?,
        ],
        _ => return raise(call, "wrong arguments given to redis.register_function"),
    };
    let (Value::String(name), Value::Function(function)) = (name, function) else {
        return raise(
            call,
            "redis.register_function must get a function name and a callback",
        );
    };
    if !is_name(&name.as_bytes()) {
        return raise(
            call,
            "Function names can only contain letters, numbers, or underscores(_) and must be at least one character long",
        );
    }
    let name = name.to_string_lossy();
    let given: Vec<String> = match flags {
        Value::Nil => Vec::new(),
        Value::Table(all) => all
            .sequence_values::<String>()
            .take(64)
            .collect::<Result<_>>()?,
        _ => return raise(call, "the flags of redis.register_function must be a table"),
    };
    if !given
        .iter()
        .all(|flag| super::FLAGS.contains(&flag.as_str()))
    {
        return raise(call, "unknown flag given");
    }
    let description = match description {
        Value::Nil => None,
        Value::String(text) => Some(text.as_bytes().to_vec()),
        _ => {
            return raise(
                call,
                "the description of redis.register_function must be a string",
            );
        }
    };
    if callback(vm, &name)?.is_some() {
        return raise(call, "Function already exists in the library");
    }
    let size = |own: &Registered| {
        size_of::<Registered>() + own.name.len() + own.description.as_ref().map_or(0, Vec::len)
    };
    let Some(bytes) =
        (vm.state.registered.borrow().as_ref()).map(|all| all.iter().map(size).sum::<usize>())
    else {
        return raise(
            call,
            "redis.register_function can only be called on FUNCTION LOAD command",
        );
    };
    vm.check(bytes)?;
    vm.lua.set_named_registry_value(&slot_of(&name), function)?;
    let flags = super::FLAGS
        .into_iter()
        .filter(|flag| given.iter().any(|own| own == flag));
    let flags = flags.collect::<Vec<_>>().join(" ");
    if let Some(all) = &mut *vm.state.registered.borrow_mut() {
        all.push(Registered {
            name,
            description,
            flags,
        });
    }
    Ok(Vec::new())
}

fn may_run(call: &Arguments<'_>) -> Returned {
    let words = match words(call)? {
        Ok(words) => words,
        Err(text) => return raise(call, text),
    };
    let Some(definition) = definition::find(&words[0]) else {
        return raise(call, "Invalid command passed to redis.acl_check_cmd()");
    };
    let reply = ask(call.vm, Event::Check(definition))?;
    Ok(vec![Value::Boolean(reply == [1])])
}

fn error_reply(call: &Arguments<'_>) -> Returned {
    let [Value::String(text)] = &call.values[..] else {
        return Ok(vec![error_table(
            call.vm,
            "wrong number or type of arguments",
        )?]);
    };
    let text = text.to_string_lossy();
    let text = text.strip_prefix('-').unwrap_or(&text);
    let text = text.trim_end_matches(['\r', '\n']);
    // The first of several words is the error code.
    Ok(vec![if text.contains(' ') {
        call.vm.tagged("err", call.vm.string(text)?)?
    } else {
        error_table(call.vm, text)?
    }])
}

fn status_reply(call: &Arguments<'_>) -> Returned {
    Ok(vec![match &call.values[..] {
        [text @ Value::String(_)] => call.vm.tagged("ok", text.clone())?,
        _ => error_table(call.vm, "wrong number or type of arguments")?,
    }])
}

fn sha1_hex(call: &Arguments<'_>) -> Returned {
    if call.values.len() != 1 {
        return raise(call, "wrong number of arguments");
    }
    let text = call.vm.lua.coerce_string(call.get(0))?;
    let bytes = text.as_ref().map(mlua::LuaString::as_bytes);
    let bytes = bytes.as_deref().unwrap_or_default();
    call.vm.scan(bytes.len())?;
    Ok(vec![call.vm.string(super::digest_of(bytes))?])
}

fn log(call: &Arguments<'_>) -> Returned {
    if call.values.len() < 2 {
        return raise(call, "redis.log() requires two arguments or more.");
    }
    let Ok(level) = call.number(0) else {
        return raise(call, "First argument must be a number (log level).");
    };
    let mut text = Vec::new();
    for part in (1..call.values.len()).flat_map(|at| call.string(at)) {
        text.extend(part.as_bytes().iter().take(LOGGED_BYTES_MAX));
        text.push(b' ');
        text.truncate(LOGGED_BYTES_MAX);
    }
    let text = String::from_utf8_lossy(text.trim_ascii_end());
    let author = call.vm.state.host.author;
    match level as i64 {
        0 | 1 => author.logs(|| tracing::debug!(?text, "message of a script")),
        2 => author.logs(|| tracing::info!(?text, "message of a script")),
        3 => author.logs(|| tracing::warn!(?text, "message of a script")),
        _ => return raise(call, "Invalid debug level."),
    }
    Ok(Vec::new())
}

fn set_protocol(call: &Arguments<'_>) -> Returned {
    if call.values.len() != 1 {
        return raise(call, "redis.setresp() requires one argument.");
    }
    call.vm.state.version.set(match call.integer_or(0, 0) {
        Ok(2) => Version::Resp2,
        Ok(3) => Version::Resp3,
        _ => return raise(call, "RESP version must be 2 or 3."),
    });
    Ok(Vec::new())
}

/// `redis.set_repl` only checks its argument: every write is durable and replicated.
fn set_replication(call: &Arguments<'_>) -> Returned {
    match (call.values.len(), call.integer_or(0, 0)) {
        (1, Ok(0..=3)) => Ok(Vec::new()),
        (1, _) => raise(
            call,
            "Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
        ),
        _ => raise(call, "redis.set_repl() requires two arguments."),
    }
}
