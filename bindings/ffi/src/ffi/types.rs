//! The constants and structures of the header. Comments that begin with `C:` are copied into it.

#![allow(non_camel_case_types)]

use std::ffi::{c_char, c_int, c_void};

use super::arguments::Out;

// C: /* A session with an embedded node or with a server. */
// C: typedef struct ndb_connection ndb_connection;
// C:
// C: /* The answer to a request, as it arrives. */
// C: typedef struct ndb_result ndb_result;

/// The status that a function returns when it succeeds.
pub const NDB_OK: c_int = 0;
pub const NDB_ERROR: c_int = 1;
/// The status that a function returns when a result has no more rows.
pub const NDB_DONE: c_int = 2;
pub const NDB_TIMEOUT: c_int = 3;

/// Makes ndb_result_wait wait until rows can be read without blocking, or until the request ends if it has no more rows.
pub const NDB_UNTIL_ROWS: c_int = 0;
/// Makes ndb_result_wait wait for the end of the request. All its rows are kept in memory.
pub const NDB_UNTIL_END: c_int = 1;

/// A flag of ndb_result_json: writes bigint values as JSON strings, also inside arrays.
pub const NDB_BIGINT_AS_STRING: c_int = 1;
/// A flag of ndb_result_json: writes every value but NULL as a JSON string with PostgreSQL's text form.
pub const NDB_VALUES_AS_TEXT: c_int = 2;

/// The kind of an ndb_value that is SQL's NULL.
pub const NDB_NULL: c_int = 0;
/// The kind of an ndb_value that is a Boolean. Its field `integer` is 0 for false.
pub const NDB_BOOL: c_int = 1;
/// The kind of an ndb_value that is a whole number, in the field `integer`. Like an SQL literal, it has the type integer if
/// it fits, and otherwise bigint.
pub const NDB_INT: c_int = 2;
/// The kind of an ndb_value that is a double precision number, in the field `real`.
pub const NDB_DOUBLE: c_int = 3;
/// The kind of an ndb_value that is text: `length` bytes of UTF-8 at `data`. Like a quoted SQL literal, it takes its type
/// from the context. Where an array is expected, it can also be a JSON array of up to 4 MiB.
pub const NDB_TEXT: c_int = 4;
/// The kind of an ndb_value that is a bytea: `length` bytes at `data`.
pub const NDB_BYTES: c_int = 5;
/// The kind of an ndb_value that is a vector: `length` floats at `data`.
pub const NDB_VECTOR: c_int = 6;

/// The value of a statement parameter. A function that receives it copies the data.
#[repr(C)]
pub struct ndb_value {
    pub kind: c_int,
    pub integer: i64,
    pub real: f64,
    pub data: *const c_void,
    pub length: usize,
    /// The SQL type of an NDB_TEXT value, by its name in pg_type, such as "numeric" or "timestamptz". It may be NULL.
    pub type_name: *const c_char,
}

/// The error of a failed call. `sqlstate` and `message` are always set; the other strings may be NULL. Free it with
/// ndb_error_free.
#[repr(C)]
pub struct ndb_error {
    /// The SQLSTATE of the error: five characters, such as "23505".
    pub sqlstate: *const c_char,
    pub message: *const c_char,
    pub detail: *const c_char,
    pub hint: *const c_char,
    pub context: *const c_char,
    pub table: *const c_char,
    pub column: *const c_char,
    pub constraint: *const c_char,
    /// The character position of the error in the statement, starting at 1. It is 0 if the error has no position.
    pub position: u32,
}

// C: /* Apache Arrow's C data and C stream interfaces, under the guards that they prescribe. */
// C: #ifndef ARROW_C_DATA_INTERFACE
// C: #define ARROW_C_DATA_INTERFACE
// C: #define ARROW_FLAG_DICTIONARY_ORDERED 1
// C: #define ARROW_FLAG_NULLABLE 2
// C: #define ARROW_FLAG_MAP_KEYS_SORTED 4

#[repr(C)]
pub struct ArrowSchema {
    pub format: *const c_char,
    pub name: *const c_char,
    pub metadata: *const c_char,
    pub flags: i64,
    pub n_children: i64,
    pub children: *mut *mut ArrowSchema,
    pub dictionary: *mut ArrowSchema,
    pub release: Option<extern "C" fn(&mut ArrowSchema)>,
    pub private_data: *mut c_void,
}

#[repr(C)]
pub struct ArrowArray {
    pub length: i64,
    pub null_count: i64,
    pub offset: i64,
    pub n_buffers: i64,
    pub n_children: i64,
    pub buffers: *mut *const c_void,
    pub children: *mut *mut ArrowArray,
    pub dictionary: *mut ArrowArray,
    pub release: Option<extern "C" fn(&mut ArrowArray)>,
    pub private_data: *mut c_void,
}

// C: #endif
// C: #ifndef ARROW_C_STREAM_INTERFACE
// C: #define ARROW_C_STREAM_INTERFACE

#[repr(C)]
pub struct ArrowArrayStream {
    pub get_schema: Option<extern "C" fn(&mut ArrowArrayStream, Out<ArrowSchema>) -> c_int>,
    pub get_next: Option<extern "C" fn(&mut ArrowArrayStream, Out<ArrowArray>) -> c_int>,
    pub get_last_error: Option<extern "C" fn(&mut ArrowArrayStream) -> *const c_char>,
    pub release: Option<extern "C" fn(&mut ArrowArrayStream)>,
    pub private_data: *mut c_void,
}

// C: #endif
