//! Functions of advisory locks. They act on the session's locks through [`AdvisoryLocks`], once for each
//! row.

use nodedb_types::datatype::table::pseudo::{VOID, void};
use nodedb_types::{DataType, Result, Value};

use super::{Argument, Function, INT4, INT8, Kernel, Returns, wrong_arguments};
use crate::catalog::{AdvisoryKey, AdvisoryLock, AdvisoryLocks};

type Act = fn(&[Value], &dyn AdvisoryLocks) -> Result<Value>;

const fn act(
    name: &'static str,
    arguments: &'static [Argument],
    returns: DataType,
    kernel: Act,
    summary: &'static str,
) -> Function {
    let returns = Returns::Is(returns);
    Function::new(name, arguments, returns, Kernel::Lock(kernel), summary)
}

fn key(values: &[Value]) -> Result<AdvisoryKey> {
    match values {
        [Value::Int8(key)] => Ok(AdvisoryKey::One(*key)),
        [Value::Int4(class), Value::Int4(key)] => Ok(AdvisoryKey::Two(*class, *key)),
        other => Err(wrong_arguments(other)),
    }
}

fn wait<const IS_SHARED: bool, const IS_OF_TRANSACTION: bool>(
    values: &[Value],
    locks: &dyn AdvisoryLocks,
) -> Result<Value> {
    let lock = AdvisoryLock {
        key: key(values)?,
        is_shared: IS_SHARED,
        is_of_transaction: IS_OF_TRANSACTION,
    };
    locks.lock(lock, true).map(|_| void())
}

fn attempt<const IS_SHARED: bool, const IS_OF_TRANSACTION: bool>(
    values: &[Value],
    locks: &dyn AdvisoryLocks,
) -> Result<Value> {
    let lock = AdvisoryLock {
        key: key(values)?,
        is_shared: IS_SHARED,
        is_of_transaction: IS_OF_TRANSACTION,
    };
    locks.lock(lock, false).map(Value::Bool)
}

fn unlock<const IS_SHARED: bool>(values: &[Value], locks: &dyn AdvisoryLocks) -> Result<Value> {
    Ok(Value::Bool(locks.unlock(key(values)?, IS_SHARED)))
}

fn unlock_all(_: &[Value], locks: &dyn AdvisoryLocks) -> Result<Value> {
    locks.unlock_all();
    Ok(void())
}

const ONE: &[Argument] = &[INT8];
const TWO: &[Argument] = &[INT4, INT4];
const B: DataType = DataType::Bool;
const V: DataType = VOID;

const WAIT: &str = "takes an advisory lock for the session, and waits for it";
const WAIT_SHARED: &str = "the same, shared with others that ask for that";
const WAIT_XACT: &str = "takes an advisory lock for the transaction, and waits for it";
const TRY: &str = "takes an advisory lock for the session, if no other session has it";
const TRY_XACT: &str = "takes an advisory lock for the transaction, if no other session has it";
const UNLOCK: &str = "gives an advisory lock of the session back; false if it has none";

pub(super) static FUNCTIONS: &[Function] = &[
    act("pg_advisory_lock", ONE, V, wait::<false, false>, WAIT),
    act("pg_advisory_lock", TWO, V, wait::<false, false>, WAIT),
    act(
        "pg_advisory_lock_shared",
        ONE,
        V,
        wait::<true, false>,
        WAIT_SHARED,
    ),
    act(
        "pg_advisory_lock_shared",
        TWO,
        V,
        wait::<true, false>,
        WAIT_SHARED,
    ),
    act(
        "pg_advisory_xact_lock",
        ONE,
        V,
        wait::<false, true>,
        WAIT_XACT,
    ),
    act(
        "pg_advisory_xact_lock",
        TWO,
        V,
        wait::<false, true>,
        WAIT_XACT,
    ),
    act(
        "pg_advisory_xact_lock_shared",
        ONE,
        V,
        wait::<true, true>,
        WAIT_SHARED,
    ),
    act(
        "pg_advisory_xact_lock_shared",
        TWO,
        V,
        wait::<true, true>,
        WAIT_SHARED,
    ),
    act("pg_try_advisory_lock", ONE, B, attempt::<false, false>, TRY),
    act("pg_try_advisory_lock", TWO, B, attempt::<false, false>, TRY),
    act(
        "pg_try_advisory_lock_shared",
        ONE,
        B,
        attempt::<true, false>,
        TRY,
    ),
    act(
        "pg_try_advisory_lock_shared",
        TWO,
        B,
        attempt::<true, false>,
        TRY,
    ),
    act(
        "pg_try_advisory_xact_lock",
        ONE,
        B,
        attempt::<false, true>,
        TRY_XACT,
    ),
    act(
        "pg_try_advisory_xact_lock",
        TWO,
        B,
        attempt::<false, true>,
        TRY_XACT,
    ),
    act(
        "pg_try_advisory_xact_lock_shared",
        ONE,
        B,
        attempt::<true, true>,
        TRY_XACT,
    ),
    act(
        "pg_try_advisory_xact_lock_shared",
        TWO,
        B,
        attempt::<true, true>,
        TRY_XACT,
    ),
    act("pg_advisory_unlock", ONE, B, unlock::<false>, UNLOCK),
    act("pg_advisory_unlock", TWO, B, unlock::<false>, UNLOCK),
    act("pg_advisory_unlock_shared", ONE, B, unlock::<true>, UNLOCK),
    act("pg_advisory_unlock_shared", TWO, B, unlock::<true>, UNLOCK),
    act(
        "pg_advisory_unlock_all",
        &[],
        V,
        unlock_all,
        "gives all advisory locks of the session back",
    ),
];
