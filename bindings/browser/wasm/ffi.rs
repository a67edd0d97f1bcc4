//! The replica of `nodedb-sync` behind plain C functions. `src/replica/engine.ts` is the other side.
//!
//! An instance of the module holds one replica and one buffer of UTF-8 text. For each call, the host
//!
//! 1. calls [`reserve`] and writes the argument there,
//! 2. calls a function, which returns whether it has succeeded,
//! 3. reads the result, or the JSON of the error, at [`address`] with its [`length`].
//!
//! Times are those of `Date.now()`. A panic is a trap, after which the host discards the instance.

use std::cell::RefCell;

use nodedb_sync::{Error, Replica, Write, to_json};

thread_local! {
    static BUFFER: RefCell<Vec<u8>> = RefCell::default();
    static REPLICA: RefCell<Replica> = RefCell::default();
}

fn call(work: &dyn Fn(&mut Replica, &str) -> Result<String, Error>) -> bool {
    let argument = String::from_utf8(BUFFER.take()).unwrap_or_default();
    let result = REPLICA.with_borrow_mut(|replica| work(replica, &argument));
    let has_succeeded = result.is_ok();
    BUFFER.set(result.unwrap_or_else(|error| to_json(&error)).into_bytes());
    has_succeeded
}

fn malformed(code: &'static str, error: serde_json::Error) -> Error {
    let message = format!("invalid JSON for the replica: {error}");
    Error { code, message }
}

fn bad_argument(error: serde_json::Error) -> Error {
    malformed("22023", error)
}

fn bad_reply(error: serde_json::Error) -> Error {
    malformed("08P01", error)
}

fn microseconds(now_ms: f64) -> u64 {
    (now_ms * 1000.0) as u64
}

/// Makes room for an argument of so many bytes.
#[unsafe(no_mangle)]
pub extern "C" fn reserve(bytes: usize) -> *mut u8 {
    BUFFER.set(vec![0; bytes]);
    address()
}

#[unsafe(no_mangle)]
pub extern "C" fn address() -> *mut u8 {
    BUFFER.with_borrow_mut(Vec::as_mut_ptr)
}

#[unsafe(no_mangle)]
pub extern "C" fn length() -> usize {
    BUFFER.with_borrow(Vec::len)
}

/// Takes the id of a new replica.
#[unsafe(no_mangle)]
pub extern "C" fn create() -> bool {
    call(&|replica, id| {
        *replica = Replica::new(id)?;
        Ok(String::new())
    })
}

/// Takes `[[name, record], …]`.
#[unsafe(no_mangle)]
pub extern "C" fn load() -> bool {
    call(&|replica, text| {
        let records: Vec<_> = serde_json::from_str(text).map_err(bad_argument)?;
        *replica = Replica::load(records)?;
        Ok(String::new())
    })
}

/// Takes a subscription.
#[unsafe(no_mangle)]
pub extern "C" fn subscribe() -> bool {
    call(&|replica, text| {
        replica.subscribe(serde_json::from_str(text).map_err(bad_argument)?);
        Ok(String::new())
    })
}

/// Takes the name of a table.
#[unsafe(no_mangle)]
pub extern "C" fn unsubscribe() -> bool {
    call(&|replica, table| {
        replica.unsubscribe(table);
        Ok(String::new())
    })
}

/// Takes a transaction as `[{table, key, edit}, …]`, and returns the number of its last change.
#[unsafe(no_mangle)]
pub extern "C" fn edit(now_ms: f64) -> bool {
    call(&|replica, text| {
        let writes: Vec<Write> = serde_json::from_str(text).map_err(bad_argument)?;
        let timed = writes.into_iter().map(|one| (one, microseconds(now_ms)));
        Ok(to_json(&replica.write_all(timed)?))
    })
}

/// Takes the name of a table, and returns its rows.
#[unsafe(no_mangle)]
pub extern "C" fn rows() -> bool {
    call(&|replica, table| Ok(to_json(&replica.rows(table))))
}

/// Returns `[[subscription, schema or null], …]`.
#[unsafe(no_mangle)]
pub extern "C" fn tables() -> bool {
    call(&|replica, _| {
        let all = replica.subscriptions();
        Ok(to_json(&Vec::from_iter(
            all.map(|one| (one, replica.schema(&one.table))),
        )))
    })
}

/// Returns `[records, [[table, key, row or null], …], refused, pending, unsent]`.
#[unsafe(no_mangle)]
pub extern "C" fn effects() -> bool {
    call(&|replica, _| {
        let effects = replica.take_effects();
        let changed = effects.changed.iter();
        let rows =
            Vec::from_iter(changed.map(|(table, key)| (table, key, replica.row(table, key))));
        let (pending, unsent) = (replica.pending(), replica.unsent());
        Ok(to_json(&(
            effects.records,
            rows,
            effects.refused,
            pending,
            unsent,
        )))
    })
}

/// Returns the body of a push, or nothing.
#[unsafe(no_mangle)]
pub extern "C" fn push_request() -> bool {
    call(&|replica, _| {
        Ok(replica
            .push_request()
            .as_ref()
            .map(to_json)
            .unwrap_or_default())
    })
}

/// Takes the reply to a push.
#[unsafe(no_mangle)]
pub extern "C" fn pushed(now_ms: f64) -> bool {
    call(&|replica, text| {
        let reply = serde_json::from_str(text).map_err(bad_reply)?;
        replica.pushed(reply, microseconds(now_ms));
        Ok(String::new())
    })
}

/// Returns the body of a pull.
#[unsafe(no_mangle)]
pub extern "C" fn pull_request(now_ms: f64, wait_ms: u32) -> bool {
    call(&|replica, _| {
        Ok(to_json(
            &replica.pull_request(wait_ms, microseconds(now_ms)),
        ))
    })
}

/// Takes the reply to a pull, and returns whether the copy is up to date.
#[unsafe(no_mangle)]
pub extern "C" fn pulled(now_ms: f64) -> bool {
    call(&|replica, text| {
        let reply = serde_json::from_str(text).map_err(bad_reply)?;
        Ok(replica.pulled(reply, microseconds(now_ms)).to_string())
    })
}
