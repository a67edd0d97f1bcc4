//! What the Lua functions that are written in Rust share: their arguments, their errors, and the format of numbers.
//!
//! mlua raises an error of Rust as a userdata. [`Vm::caught`] turns it into the string or table that a script expects.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use mlua::{Error, Function, Lua, LuaString, MultiValue, Result, Table, Value};

use super::interpreter::Host;
use super::json;
use super::meter::{Meter, out_of_memory};
use crate::reply::Version;

/// The entry of Lua's registry that holds the value of the last [`Thrown`] error.
const THROWN: &str = "thrown";
/// The entry of Lua's registry that holds the original `pcall`.
pub const PCALL: &str = "pcall";
/// The deepest nesting of tables that is converted.
pub const DEPTH_MAX: usize = 1000;

/// The state of one run of a script.
pub struct State {
    pub meter: Meter,
    pub host: Host,
    /// The protocol in which commands answer the script.
    pub version: Cell<Version>,
    /// The state of `math.random`.
    pub random: Cell<u64>,
    pub json: Cell<json::Settings>,
    /// While the code of a library runs: the functions that it has registered.
    pub registered: RefCell<Option<Vec<super::library::Registered>>>,
}

/// A Lua state together with the state of its script.
#[derive(Clone, Copy)]
pub struct Vm<'a> {
    pub lua: &'a Lua,
    pub state: &'a Rc<State>,
}

/// The arguments of a call from Lua.
pub struct Arguments<'a> {
    pub vm: Vm<'a>,
    name: &'static str,
    pub values: Vec<Value>,
}

/// The results of a call from Lua.
pub type Returned = Result<Vec<Value>>;
/// A Lua function that is written in Rust.
pub type Native = fn(&Arguments<'_>) -> Returned;

/// An error whose value is in Lua's registry.
#[derive(Debug)]
struct Thrown;

impl std::fmt::Display for Thrown {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a Lua value was thrown")
    }
}

impl std::error::Error for Thrown {}

impl Vm<'_> {
    /// Fails if the script must stop. `bytes` is memory outside of Lua that the caller holds or is about to allocate.
    pub fn check(self, bytes: usize) -> Result<()> {
        self.state.meter.check(self.lua, bytes)
    }

    /// Counts one iteration of a loop that holds `bytes` outside of Lua. Fails if the script must stop.
    pub fn tick(self, bytes: usize) -> Result<()> {
        self.state.meter.tick(self.lua, 1, bytes)
    }

    /// Counts the work of reading `bytes`. Fails if the script must stop.
    pub fn scan(self, bytes: usize) -> Result<()> {
        self.state.meter.tick(self.lua, 1 + bytes / 16, 0)
    }

    pub fn string(self, bytes: impl AsRef<[u8]>) -> Result<Value> {
        self.lua.create_string(bytes).map(Value::String)
    }

    /// Creates a table with one field.
    pub fn tagged(self, name: &str, value: Value) -> Result<Value> {
        let table = self.lua.create_table()?;
        table.raw_set(name, value)?;
        Ok(Value::Table(table))
    }

    /// Creates a table of functions.
    pub fn library(self, functions: &[(&'static str, Native)]) -> Result<Table> {
        let table = self.lua.create_table()?;
        for &(name, native) in functions {
            let state = self.state.clone();
            let function = self.lua.create_function(move |lua, values: MultiValue| {
                let vm = Vm { lua, state: &state };
                let values = values.into_vec();
                let returned = native(&Arguments { vm, name, values });
                let returned = returned.map_err(|error| located(lua, error))?;
                Ok(MultiValue::from_vec(returned))
            })?;
            table.raw_set(name, function)?;
        }
        Ok(table)
    }

    /// Returns an error that raises `value` unchanged.
    pub fn throw(self, value: Value) -> Error {
        match self.lua.set_named_registry_value(THROWN, value) {
            Ok(()) => Error::external(Thrown),
            Err(error) => error,
        }
    }

    /// Calls a function of the script, and returns its first result. Its error is passed on unchanged.
    pub fn call(self, function: &Function, mut values: Vec<Value>) -> Result<Value> {
        let pcall: Function = self.lua.named_registry_value(PCALL)?;
        values.insert(0, Value::Function(function.clone()));
        match pcall.call::<(bool, Value)>(MultiValue::from_vec(values))? {
            (true, value) => Ok(value),
            (false, error) => Err(self.throw(self.caught(error)?)),
        }
    }

    /// Returns the value that a script sees for a raised error. A lack of memory stops the script.
    pub fn caught(self, raised: Value) -> Result<Value> {
        let error = match &raised {
            Value::Error(error) => cause(error),
            Value::String(text) if text.as_bytes().ends_with(b"not enough memory") => {
                self.state.meter.fail(out_of_memory());
                return Ok(raised);
            }
            _ => return Ok(raised),
        };
        match error {
            Error::ExternalError(_) => self.lua.named_registry_value(THROWN),
            Error::RuntimeError(text) => self.string(text),
            Error::MemoryError(_) => {
                self.state.meter.fail(out_of_memory());
                Ok(Value::Nil)
            }
            other => self.string(other.to_string()),
        }
    }
}

/// Returns the error that a function written in Rust has returned, without what mlua has wrapped around it.
pub fn cause(mut error: &Error) -> &Error {
    while let Error::CallbackError { cause, .. } = error {
        error = cause.as_ref();
    }
    error
}

/// Puts the position of the calling Lua code before an error message, as Lua's own functions do.
fn located(lua: &Lua, error: Error) -> Error {
    let Error::RuntimeError(text) = &error else {
        return error;
    };
    let position = lua.inspect_stack(1, |frame| {
        let line = frame.current_line()?;
        Some(format!("{}:{line}: ", frame.source().short_src?))
    });
    Error::RuntimeError(position.flatten().unwrap_or_default() + text)
}

/// Returns the number in a value. Strings are not converted.
pub fn number_of(value: &Value) -> Option<f64> {
    match value {
        Value::Integer(n) => Some(*n as f64),
        Value::Number(x) => Some(*x),
        _ => None,
    }
}

/// Returns what Lua's `type` returns for a value.
pub fn type_of(value: &Value) -> &'static str {
    match value {
        Value::Integer(_) => "number",
        Value::LightUserData(_) => "userdata",
        other => other.type_name(),
    }
}

/// Formats a number like `%.{digits}g` in C.
pub fn general(x: f64, digits: usize) -> String {
    if !x.is_finite() {
        let sign = if x.is_sign_negative() { "-" } else { "" };
        return format!("{sign}{}", if x.is_nan() { "nan" } else { "inf" });
    }
    let trimmed = |text: &str| {
        if text.contains('.') {
            text.trim_end_matches('0').trim_end_matches('.').to_owned()
        } else {
            text.to_owned()
        }
    };
    let scientific = format!("{x:.*e}", digits - 1);
    let (mantissa, power) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let power: i64 = power.parse().unwrap_or(0);
    if (-4..digits as i64).contains(&power) {
        trimmed(&format!("{x:.*}", (digits as i64 - 1 - power) as usize))
    } else {
        format!("{}e{power:+03}", trimmed(mantissa))
    }
}

impl Arguments<'_> {
    /// Returns the argument at position `at`, counted from 0, or nil.
    pub fn get(&self, at: usize) -> Value {
        self.values.get(at).cloned().unwrap_or(Value::Nil)
    }

    /// Creates the error for a wrong argument at position `at`, counted from 0.
    pub fn bad(&self, at: usize, why: &str) -> Error {
        // In `text:find(…)` the text is not counted.
        let is_method = self
            .vm
            .lua
            .inspect_stack(0, |frame| frame.names().name_what == Some("method"));
        let (number, name) = (at + usize::from(is_method != Some(true)), self.name);
        Error::runtime(format!("bad argument #{number} to '{name}' ({why})"))
    }

    fn mistyped(&self, at: usize, wanted: &str) -> Error {
        let given = self.values.get(at).map_or("no value", type_of);
        self.bad(at, &format!("{wanted} expected, got {given}"))
    }

    /// Returns an argument that must be a string or a number, as a string.
    pub fn string(&self, at: usize) -> Result<LuaString> {
        let string = self.vm.lua.coerce_string(self.get(at))?;
        string.ok_or_else(|| self.mistyped(at, "string"))
    }

    /// Returns an argument that must be a number, or a string that holds one.
    pub fn number(&self, at: usize) -> Result<f64> {
        let number = match self.values.get(at).and_then(number_of) {
            None => self.vm.lua.coerce_number(self.get(at))?,
            number => number,
        };
        number.ok_or_else(|| self.mistyped(at, "number"))
    }

    /// Returns a numeric argument without its fraction, or `default` if it is nil or absent.
    pub fn integer_or(&self, at: usize, default: i64) -> Result<i64> {
        match self.get(at) {
            Value::Nil => Ok(default),
            _ => Ok(self.number(at)? as i64),
        }
    }
}
