//! The pointers that C passes, as types with safe methods. Only a caller in C makes them, and the header says what it
//! promises: each is NULL, or valid for the duration of the call.

use std::ffi::{CStr, CString, c_char, c_int};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::ptr;
use std::sync::Arc;

use nodedb_types::limits::MESSAGE_BYTES_MAX;
use nodedb_types::{DataType, Failure, Result, SqlState, Value, text, vector};

use super::types::*;
use crate::connection::Connection;
use crate::handles::{CONNECTIONS, RESULTS};
use crate::process::check_not_forked;
use crate::reader::{Reader, c_string};
use crate::{closed, invalid, panicked};

/// A string that ends with NUL.
#[repr(transparent)]
pub struct Text(*const c_char);

/// A NULL-terminated array of C strings.
#[repr(transparent)]
pub struct Texts(*const Text);

/// An output parameter: a pointer to memory in which the function stores a value. The memory need not be initialised.
#[repr(transparent)]
pub struct Out<T>(*mut T);

/// A pointer to an array of `ndb_value`. Its length is passed as the next argument.
#[repr(transparent)]
pub struct Values(*const ndb_value);

#[repr(transparent)]
pub struct ConnectionHandle(pub usize);

#[repr(transparent)]
pub struct ResultHandle(pub usize);

/// The output parameter in which a failing function stores its error.
pub type ErrorOut = Out<Option<Box<ndb_error>>>;

fn utf8(bytes: &[u8]) -> Result<&str> {
    let message = "invalid byte sequence for encoding \"UTF8\"";
    str::from_utf8(bytes).map_err(|_| Failure::new(SqlState::CharacterNotInRepertoire, message))
}

impl Text {
    pub fn as_c_str(&self) -> Option<&CStr> {
        // SAFETY: the caller has passed a string that ends with NUL.
        (!self.0.is_null()).then(|| unsafe { CStr::from_ptr(self.0) })
    }

    pub fn read(&self) -> Result<&str> {
        let text = self.as_c_str();
        utf8(text.ok_or_else(|| invalid("a string is NULL"))?.to_bytes())
    }
}

impl Texts {
    /// Reads the strings of the array. A NULL pointer gives an empty list.
    pub fn read(&self) -> Result<Vec<&str>> {
        let mut all = Vec::new();
        // SAFETY: no element before this one was NULL, so the array has not ended.
        while let Some(text) = unsafe { self.0.wrapping_add(all.len()).as_ref() }
            && !text.0.is_null()
        {
            all.push(text.read()?);
        }
        Ok(all)
    }
}

impl<T> Out<T> {
    pub fn is_wanted(&self) -> bool {
        !self.0.is_null()
    }

    pub fn require(&self) -> Result<()> {
        if self.is_wanted() {
            Ok(())
        } else {
            Err(invalid("the pointer for the outcome is NULL"))
        }
    }

    pub fn set(&self, value: T) {
        if self.is_wanted() {
            // SAFETY: the caller has passed room for a `T`. What was there is not dropped.
            unsafe { self.0.write(value) };
        }
    }
}

/// # Safety
/// Unless it is NULL, `first` must point to `count` items that stay for `'a`.
unsafe fn items<'a, T>(first: *const T, count: usize) -> Result<&'a [T]> {
    if count > MESSAGE_BYTES_MAX {
        let message = "the request is too large";
        return Err(Failure::new(SqlState::ProgramLimitExceeded, message));
    }
    match count {
        0 => Ok(&[]),
        _ if first.is_null() || !first.is_aligned() => {
            Err(invalid("an array is NULL or not aligned"))
        }
        // SAFETY: the caller promises that, and the size in bytes cannot overflow.
        _ => Ok(unsafe { std::slice::from_raw_parts(first, count) }),
    }
}

impl Values {
    pub fn read(&self, count: usize) -> Result<Vec<Value>> {
        // SAFETY: the caller has passed that many values.
        unsafe { items(self.0, count) }?.iter().map(value).collect()
    }

    /// Reads `count` values for a native request, which converts each value to its column's type. Doubles are returned as
    /// text, so that an integer column rejects a fraction instead of rounding it.
    pub fn read_untyped(&self, count: usize) -> Result<Vec<Value>> {
        let untyped = |value| match value {
            Value::Float8(number) => Value::Text(number.to_string()),
            other => other,
        };
        Ok(self.read(count)?.into_iter().map(untyped).collect())
    }
}

/// Checks what the server checks while it decodes a request, because a failure there ends the connection.
fn value(given: &ndb_value) -> Result<Value> {
    // SAFETY: for the kinds that use it, the caller has passed that many bytes.
    let bytes = || unsafe { items(given.data.cast::<u8>(), given.length) };
    Ok(match given.kind {
        NDB_NULL => Value::Null,
        NDB_BOOL => Value::Bool(given.integer != 0),
        NDB_INT => i32::try_from(given.integer).map_or(Value::Int8(given.integer), Value::Int4),
        NDB_DOUBLE => Value::Float8(given.real),
        NDB_BYTES => Value::Bytea(bytes()?.to_vec()),
        NDB_TEXT => {
            let written = utf8(bytes()?)?;
            text::check_text(written)?;
            if given.type_name.is_null() {
                Value::Text(written.to_owned())
            } else {
                text::parse(written, &named_type(Text(given.type_name).read()?)?)?
            }
        }
        NDB_VECTOR => {
            // SAFETY: the caller has passed that many floats.
            let elements = unsafe { items(given.data.cast::<f32>(), given.length) }?;
            vector::check_length(elements.len())?;
            vector::check_elements(elements)?;
            Value::Vector(elements.to_vec())
        }
        other => return Err(invalid(format!("invalid value kind {other}"))),
    })
}

fn named_type(name: &str) -> Result<DataType> {
    let known = DataType::from_spelling(name).filter(|of| !of.needs_definition());
    let message = || format!("type \"{name}\" does not exist");
    known.ok_or_else(|| Failure::new(SqlState::UndefinedObject, message()))
}

impl ConnectionHandle {
    pub fn get(&self) -> Result<Arc<Connection>> {
        CONNECTIONS.get(self.0).ok_or_else(closed)
    }
}

impl ResultHandle {
    pub fn get(&self) -> Result<Arc<Reader>> {
        let freed = || Failure::new(SqlState::InvalidCursorName, "the result does not exist");
        RESULTS.get(self.0).ok_or_else(freed)
    }
}

impl ndb_error {
    fn new(failure: &Failure) -> ndb_error {
        let own = |text: Option<&str>| text.map_or(ptr::null(), |t| c_string(t).into_raw());
        ndb_error {
            sqlstate: own(Some(failure.sqlstate())),
            message: own(Some(failure.message())),
            detail: own(failure.detail()),
            hint: own(failure.hint()),
            context: own(failure.context()),
            table: own(failure.table_name()),
            column: own(failure.object().column.as_deref()),
            constraint: own(failure.object().constraint.as_deref()),
            position: failure.position().unwrap_or(0),
        }
    }
}

impl Drop for ndb_error {
    fn drop(&mut self) {
        let texts = [self.sqlstate, self.message, self.detail, self.hint];
        let names = [self.context, self.table, self.column, self.constraint];
        for text in texts.into_iter().chain(names).filter(|t| !t.is_null()) {
            // SAFETY: `ndb_error::new` has made it with `into_raw`.
            drop(unsafe { CString::from_raw(text.cast_mut()) });
        }
    }
}

/// Runs the body of an exported C function, and turns a panic into an XX000 error. Fails without running the body if the
/// process was forked while it had open connections.
pub fn guarded<T>(work: impl FnOnce() -> Result<T>) -> Result<T> {
    check_not_forked()?;
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|payload| Err(panicked(&*payload)))
}

/// Runs the body of an exported function that returns a status, under [`guarded`]. On failure it stores the error in
/// `error` and returns `NDB_ERROR`.
pub fn status(error: &ErrorOut, work: impl FnOnce() -> Result<c_int>) -> c_int {
    error.set(None);
    guarded(work).unwrap_or_else(|failure| {
        error.set(Some(Box::new(ndb_error::new(&failure))));
        NDB_ERROR
    })
}
