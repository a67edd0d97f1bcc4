//! The exported functions. Their documentation is that of the header, so it is written for C.

use std::ffi::{c_char, c_int, c_void};
use std::os::fd::IntoRawFd;
use std::ptr::null;
use std::time::Duration;

use nodedb_types::Result;
use nodedb_types::wire::Request;

use super::arguments::{
    ConnectionHandle, ErrorOut, Out, ResultHandle, Text, Texts, Values, guarded, status,
};
use super::export;
use super::types::*;
use crate::answer::Until;
use crate::connection::Connection;
use crate::handles::{CONNECTIONS, RESULTS};
use crate::reader::{JsonForm, Reader};
use crate::{invalid, search};

const NULL: ndb_value = ndb_value {
    kind: NDB_NULL,
    integer: 0,
    real: 0.0,
    data: null(),
    length: 0,
    type_name: null(),
};

fn connect(
    out: &Out<ConnectionHandle>,
    error: &ErrorOut,
    open: impl FnOnce() -> Result<Connection>,
) -> c_int {
    out.set(ConnectionHandle(0));
    status(error, || {
        out.require()?;
        out.set(ConnectionHandle(CONNECTIONS.insert(open()?)));
        Ok(NDB_OK)
    })
}

fn send(
    connection: &ConnectionHandle,
    result: &Out<ResultHandle>,
    error: &ErrorOut,
    request: impl FnOnce() -> Result<Request>,
) -> c_int {
    result.set(ResultHandle(0));
    status(error, || {
        let reader = Reader::new(connection.get()?.send(request()?)?);
        if result.is_wanted() {
            result.set(ResultHandle(RESULTS.insert(reader)));
        } else {
            while reader.answer.take()?.is_some() {}
        }
        Ok(NDB_OK)
    })
}

/// For the functions that have no status. `None` also if the handle is not valid.
fn about<T>(result: &ResultHandle, read: impl FnOnce(&Reader) -> Option<T>) -> Option<T> {
    guarded(|| Ok(read(&*result.get()?))).ok()?
}

fn owned(names: &Texts) -> Result<Vec<String>> {
    Ok(names.read()?.into_iter().map(str::to_owned).collect())
}

/// The version of the library, such as "0.1.0".
#[unsafe(no_mangle)]
pub extern "C" fn ndb_version() -> *const c_char {
    concat!(env!("CARGO_PKG_VERSION"), "\0").as_ptr().cast()
}

/// Frees an error. NULL is allowed.
#[unsafe(no_mangle)]
pub extern "C" fn ndb_error_free(error: Option<Box<ndb_error>>) {
    drop(error);
}

// C: /* ---- Parameters ---- */
#[unsafe(no_mangle)]
pub extern "C" fn ndb_null() -> ndb_value {
    NULL
}

#[unsafe(no_mangle)]
pub extern "C" fn ndb_bool(value: c_int) -> ndb_value {
    ndb_value {
        kind: NDB_BOOL,
        integer: value.into(),
        ..NULL
    }
}

#[unsafe(no_mangle)]
pub extern "C" fn ndb_int(value: i64) -> ndb_value {
    ndb_value {
        kind: NDB_INT,
        integer: value,
        ..NULL
    }
}

#[unsafe(no_mangle)]
pub extern "C" fn ndb_double(value: f64) -> ndb_value {
    ndb_value {
        kind: NDB_DOUBLE,
        real: value,
        ..NULL
    }
}

/// Makes a text parameter that points to the string without copying it. NULL gives NDB_NULL.
#[unsafe(no_mangle)]
pub extern "C" fn ndb_text(text: Text) -> ndb_value {
    text.as_c_str().map_or(NULL, |text| ndb_value {
        kind: NDB_TEXT,
        data: text.as_ptr().cast(),
        length: text.count_bytes(),
        ..NULL
    })
}

#[unsafe(no_mangle)]
pub extern "C" fn ndb_bytes(bytes: *const c_void, length: usize) -> ndb_value {
    ndb_value {
        kind: NDB_BYTES,
        data: bytes,
        length,
        ..NULL
    }
}

#[unsafe(no_mangle)]
pub extern "C" fn ndb_vector(elements: *const f32, length: usize) -> ndb_value {
    ndb_value {
        kind: NDB_VECTOR,
        data: elements.cast(),
        length,
        ..NULL
    }
}

// C: /* ---- Connections ---- */
/// Opens a connection. If `location` is a URL such as ndb://user:password@host:6433/database, it connects to that server.
///
/// Otherwise `location` is the path of a data directory, which is created if needed. The node then runs in this process and
/// opens no port, and all of the process's connections to that directory share it. The call fails with 55006 while another
/// process has the directory open.
///
/// The location ":memory:" starts a node with a new, empty database in memory. ndb_connect_again opens further sessions with
/// it, and closing the last one discards it.
///
/// `options` is NULL or a NULL-terminated array of "name=value" strings. Options do not apply to a URL. The names
/// are database, shards, cores, io, memory, temp_file_limit, checkpoint_log, backup_log, outbound_allow and
/// consumer_runners. One of passphrase, passphrase_file, key_file and key_command opens an encrypted directory, or encrypts a
/// new one. backup_key_file has the key for its backups. peer_port, peer_relay, peer_lookup and peer_key_file connect the
/// node to its peers.
#[unsafe(no_mangle)]
pub extern "C" fn ndb_connect(
    location: Text,
    options: Texts,
    connection: Out<ConnectionHandle>,
    error: ErrorOut,
) -> c_int {
    connect(&connection, &error, || {
        Connection::open(location.read()?, &options.read()?)
    })
}

/// Opens another session with the same user and database as `first`. It also inherits the schema that was declared with
/// ndb_expect_schema.
#[unsafe(no_mangle)]
pub extern "C" fn ndb_connect_again(
    first: ConnectionHandle,
    connection: Out<ConnectionHandle>,
    error: ErrorOut,
) -> c_int {
    connect(&connection, &error, || first.get()?.open_again())
}

/// Opens the restricted session of an end user on the embedded node of `first`, for code that is not trusted. `claims` is a JSON
/// object with at least a role, such as {"role": "app_user", "sub": "ada"}. Its live queries and the connections that
/// ndb_connect_again makes of it are restricted too. A row of their results can have 8 MiB.
///
/// Fails with 22023 if the role does not exist, with 28000 if it is a superuser, with 42501 if `first` is restricted, and with
/// 0A000 if `first` is connected to a server.
#[unsafe(no_mangle)]
pub extern "C" fn ndb_connect_as(
    first: ConnectionHandle,
    claims: Text,
    connection: Out<ConnectionHandle>,
    error: ErrorOut,
) -> c_int {
    connect(&connection, &error, || first.get()?.open_as(claims.read()?))
}

/// Ends the session and rolls back its transaction. Unfinished results fail with 08003, and must still be freed. Closing
/// the last connection to a data directory stops the node. `connection` may be NULL or already closed.
#[unsafe(no_mangle)]
pub extern "C" fn ndb_close(connection: ConnectionHandle, error: ErrorOut) -> c_int {
    status(&error, || {
        let connection = CONNECTIONS.remove(connection.0);
        connection.map_or(Ok(()), |open| open.close())?;
        Ok(NDB_OK)
    })
}

/// Asks to cancel the connection's current request, and returns without waiting. The request fails with 57014 unless it
/// ends first. This function may be called from any thread, but not from a signal handler.
#[unsafe(no_mangle)]
pub extern "C" fn ndb_cancel(connection: ConnectionHandle) {
    // A closed connection has nothing to cancel.
    let _ = guarded(|| connection.get().map(|open| open.cancel()));
}

/// Creates a non-blocking file descriptor for event loops. It becomes readable when a result of the connection makes
/// progress. When that happens, read and discard its bytes, and call ndb_result_wait with a timeout of 0.
///
/// Each connection provides only one descriptor, and the caller must close it.
#[unsafe(no_mangle)]
pub extern "C" fn ndb_descriptor(
    connection: ConnectionHandle,
    descriptor: Out<c_int>,
    error: ErrorOut,
) -> c_int {
    status(&error, || {
        descriptor.require()?;
        descriptor.set(connection.get()?.notifications()?.into_raw_fd());
        Ok(NDB_OK)
    })
}

// C: /* ---- Requests ----
// C:  *
// C:  * If `result` is NULL, the call waits for the end of the request and discards its rows. Otherwise it returns at once,
// C:  * and the result tells whether the request succeeds. The connection takes its next request when that result has been
// C:  * read to its end or freed. Before that, a request fails with 55006.
// C:  */
/// Runs one statement, with values for $1, $2 and so on.
#[unsafe(no_mangle)]
pub extern "C" fn ndb_query(
    connection: ConnectionHandle,
    sql: Text,
    params: Values,
    count: usize,
    result: Out<ResultHandle>,
    error: ErrorOut,
) -> c_int {
    send(&connection, &result, &error, || {
        let (text, params) = (sql.read()?.to_owned(), params.read(count)?);
        Ok(Request::TypedSql { text, params })
    })
}

/// Starts a LIVE SELECT in a separate session, so the connection stays free. `result` is required, and freeing it ends the
/// query. Each row of the result is an event. The event's own columns, such as event, row_id and after_id, come before the
/// columns of the query.
#[unsafe(no_mangle)]
pub extern "C" fn ndb_live(
    connection: ConnectionHandle,
    sql: Text,
    params: Values,
    count: usize,
    result: Out<ResultHandle>,
    error: ErrorOut,
) -> c_int {
    result.set(ResultHandle(0));
    status(&error, || {
        result.require()?;
        let (text, params) = (sql.read()?.to_owned(), params.read(count)?);
        if !matches!(text.trim_start().get(..4), Some(word) if word.eq_ignore_ascii_case("live")) {
            return Err(invalid("a live query must begin with LIVE SELECT"));
        }
        let request = Request::TypedSql { text, params };
        let reader = Reader::new(connection.get()?.send_aside(request)?);
        result.set(ResultHandle(RESULTS.insert(reader)));
        Ok(NDB_OK)
    })
}

/// Reads rows by primary key. The key must have a single column. `columns` is a NULL-terminated array of column names, or
/// NULL for all columns.
#[unsafe(no_mangle)]
pub extern "C" fn ndb_get(
    connection: ConnectionHandle,
    table: Text,
    columns: Texts,
    keys: Values,
    count: usize,
    result: Out<ResultHandle>,
    error: ErrorOut,
) -> c_int {
    send(&connection, &result, &error, || {
        Ok(Request::Get {
            collection: table.read()?.to_owned(),
            keys: keys.read_untyped(count)?,
            columns: owned(&columns)?,
        })
    })
}

/// Inserts or replaces rows atomically. `columns` is a NULL-terminated array of column names; the other columns get their
/// defaults. `values` holds the rows one after the other, and `count` is the total number of values.
#[unsafe(no_mangle)]
pub extern "C" fn ndb_put(
    connection: ConnectionHandle,
    table: Text,
    columns: Texts,
    values: Values,
    count: usize,
    result: Out<ResultHandle>,
    error: ErrorOut,
) -> c_int {
    send(&connection, &result, &error, || {
        let names = owned(&columns)?;
        if count == 0 || !count.is_multiple_of(names.len()) {
            return Err(invalid(
                "the number of values must be a positive multiple of the number of columns",
            ));
        }
        let mut values = values.read_untyped(count)?.into_iter();
        let row = |_| names.iter().cloned().zip(&mut values).collect();
        Ok(Request::Put {
            collection: table.read()?.to_owned(),
            rows: (0..count / names.len()).map(row).collect(),
        })
    })
}

/// Atomically deletes rows by primary key. ndb_result_count returns the number of deleted rows.
#[unsafe(no_mangle)]
pub extern "C" fn ndb_delete(
    connection: ConnectionHandle,
    table: Text,
    keys: Values,
    count: usize,
    result: Out<ResultHandle>,
    error: ErrorOut,
) -> c_int {
    send(&connection, &result, &error, || {
        Ok(Request::Delete {
            collection: table.read()?.to_owned(),
            keys: keys.read_untyped(count)?,
        })
    })
}

/// Runs a set query that is given as JSON, such as
/// {"from": "notes", "where": ["text_match", "*", "$1"], "rank_by": ["<=>", "meaning", "$2"], "limit": 10}.
#[unsafe(no_mangle)]
pub extern "C" fn ndb_search(
    connection: ConnectionHandle,
    query: Text,
    params: Values,
    count: usize,
    result: Out<ResultHandle>,
    error: ErrorOut,
) -> c_int {
    send(&connection, &result, &error, || {
        search::set_query(query.read()?, &params.read_untyped(count)?).map(Request::Query)
    })
}

/// Begins a transaction. BEGIN, COMMIT, ROLLBACK and savepoints also work as SQL.
#[unsafe(no_mangle)]
pub extern "C" fn ndb_begin(
    connection: ConnectionHandle,
    result: Out<ResultHandle>,
    error: ErrorOut,
) -> c_int {
    send(&connection, &result, &error, || Ok(Request::Begin))
}

/// Commits the transaction. If a request in the transaction has failed, it rolls back instead and fails with 25P02.
#[unsafe(no_mangle)]
pub extern "C" fn ndb_commit(
    connection: ConnectionHandle,
    result: Out<ResultHandle>,
    error: ErrorOut,
) -> c_int {
    send(&connection, &result, &error, || Ok(Request::Commit))
}

#[unsafe(no_mangle)]
pub extern "C" fn ndb_rollback(
    connection: ConnectionHandle,
    result: Out<ResultHandle>,
    error: ErrorOut,
) -> c_int {
    send(&connection, &result, &error, || Ok(Request::Rollback))
}

/// Pings the server. The command tag of the result is the transaction status: "IN TRANSACTION", "IN FAILED TRANSACTION", or
/// empty.
#[unsafe(no_mangle)]
pub extern "C" fn ndb_ping(
    connection: ConnectionHandle,
    result: Out<ResultHandle>,
    error: ErrorOut,
) -> c_int {
    send(&connection, &result, &error, || Ok(Request::Ping))
}

/// Declares the database schema that the client expects, in the form that `ndb generate` writes. If the database does not
/// match, fails with 55N02 and names the column that differs. If a later schema change breaks the match, requests fail with
/// the same error.
#[unsafe(no_mangle)]
pub extern "C" fn ndb_expect_schema(
    connection: ConnectionHandle,
    schema: Text,
    result: Out<ResultHandle>,
    error: ErrorOut,
) -> c_int {
    send(&connection, &result, &error, || {
        let schema = schema.read()?.to_owned();
        Ok(Request::ExpectSchema { schema })
    })
}

// C: /* ---- Results ----
// C:  *
// C:  * One thread at a time reads a result. The functions that read rows wait for them, and each row is read once.
// C:  */
/// Waits for rows (NDB_UNTIL_ROWS) or for the end of the request (NDB_UNTIL_END). A negative `timeout_ms` means no timeout.
/// Returns NDB_OK, NDB_TIMEOUT, or NDB_ERROR if the request has failed.
#[unsafe(no_mangle)]
pub extern "C" fn ndb_result_wait(
    result: ResultHandle,
    until: c_int,
    timeout_ms: c_int,
    error: ErrorOut,
) -> c_int {
    status(&error, || {
        let until = match until {
            NDB_UNTIL_ROWS => Until::Rows,
            NDB_UNTIL_END => Until::End,
            other => return Err(invalid(format!("invalid wait condition {other}"))),
        };
        let timeout = u64::try_from(timeout_ms).ok().map(Duration::from_millis);
        let is_ready = result.get()?.wait(until, timeout)?;
        Ok(if is_ready { NDB_OK } else { NDB_TIMEOUT })
    })
}

/// Moves to the next row. Returns NDB_OK, NDB_DONE or NDB_ERROR.
#[unsafe(no_mangle)]
pub extern "C" fn ndb_result_next(result: ResultHandle, error: ErrorOut) -> c_int {
    status(&error, || {
        let has_row = result.get()?.next_row()?;
        Ok(if has_row { NDB_OK } else { NDB_DONE })
    })
}

/// Returns a value of the current row in PostgreSQL's text form. Columns count from 0. The string is valid until the next
/// row is read. Returns NULL if the value is SQL NULL or does not exist.
#[unsafe(no_mangle)]
pub extern "C" fn ndb_result_text(result: ResultHandle, column: usize) -> *const c_char {
    about(&result, |reader| reader.cell(column)).unwrap_or(null())
}

/// Reads the next batch of rows as a JSON array of arrays, with values as in replies over HTTP. `rows` is valid until the
/// next call. Returns NDB_OK, NDB_DONE or NDB_ERROR.
#[unsafe(no_mangle)]
pub extern "C" fn ndb_result_json(
    result: ResultHandle,
    flags: c_int,
    rows: Out<*const c_char>,
    error: ErrorOut,
) -> c_int {
    rows.set(null());
    status(&error, || {
        rows.require()?;
        let form = if flags & NDB_VALUES_AS_TEXT != 0 {
            JsonForm::Texts
        } else if flags & NDB_BIGINT_AS_STRING != 0 {
            JsonForm::QuotedBigints
        } else {
            JsonForm::Http
        };
        let json = result.get()?.next_json(form)?;
        rows.set(json.unwrap_or(null()));
        Ok(json.map_or(NDB_DONE, |_| NDB_OK))
    })
}

/// Waits until the result's columns are known, and returns the remaining rows as an Arrow stream. Types that Arrow lacks
/// are returned as text, and each field's metadata names its SQL type.
///
/// The caller must release the stream. It stays valid after ndb_result_free.
#[unsafe(no_mangle)]
pub extern "C" fn ndb_result_arrow(
    result: ResultHandle,
    stream: Out<ArrowArrayStream>,
    error: ErrorOut,
) -> c_int {
    status(&error, || {
        stream.require()?;
        stream.set(export::stream(result.get()?)?);
        Ok(NDB_OK)
    })
}

/// Returns the number of columns. It is 0 until a row has been read or a wait has succeeded.
#[unsafe(no_mangle)]
pub extern "C" fn ndb_result_column_count(result: ResultHandle) -> usize {
    about(&result, |reader| Some(reader.names().len())).unwrap_or(0)
}

/// Returns the name of a column, or NULL if there is no such column. The string is valid until the result is freed, as are
/// the strings of ndb_result_columns, ndb_result_command and ndb_result_notices.
#[unsafe(no_mangle)]
pub extern "C" fn ndb_result_column_name(result: ResultHandle, column: usize) -> *const c_char {
    about(&result, |reader| Some(reader.names().get(column)?.as_ptr())).unwrap_or(null())
}

/// The columns as JSON, such as [{"name": "id", "type": "bigint"}]. NULL if there are none.
#[unsafe(no_mangle)]
pub extern "C" fn ndb_result_columns(result: ResultHandle) -> *const c_char {
    about(&result, Reader::columns_json).unwrap_or(null())
}

/// The command tag, such as "INSERT 0 2". NULL until the request has succeeded.
#[unsafe(no_mangle)]
pub extern "C" fn ndb_result_command(result: ResultHandle) -> *const c_char {
    about(&result, Reader::command).unwrap_or(null())
}

/// The notices of a request that has ended, as a JSON array of objects with level, code and message. NULL if it has none.
#[unsafe(no_mangle)]
pub extern "C" fn ndb_result_notices(result: ResultHandle) -> *const c_char {
    about(&result, Reader::notices_json).unwrap_or(null())
}

/// The number of rows that were returned or changed. -1 until the request has succeeded.
#[unsafe(no_mangle)]
pub extern "C" fn ndb_result_count(result: ResultHandle) -> i64 {
    about(&result, Reader::row_count).map_or(-1, |rows| rows as i64)
}

/// Cancels the request of this result, like ndb_cancel. It also ends a live query.
#[unsafe(no_mangle)]
pub extern "C" fn ndb_result_cancel(result: ResultHandle) {
    // A freed result has nothing to cancel.
    let _ = guarded(|| result.get().map(|reader| reader.answer.cancel()));
}

/// Frees a result, and cancels its request if it is still running. To avoid cancelling a write, wait for it to end before
/// you free its result. `result` may be NULL.
#[unsafe(no_mangle)]
pub extern "C" fn ndb_result_free(result: ResultHandle) {
    // Errors are ignored, because they cannot be returned to the caller.
    let _ = guarded(|| Ok(RESULTS.remove(result.0).map(drop)));
}
