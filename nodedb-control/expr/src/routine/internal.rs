//! Built-in functions that wait, change the session or need its transaction.
//!
//! They are called like routines, so no kernel blocks a thread.

use std::any::Any;
use std::sync::{Arc, LazyLock, OnceLock};

use nodedb_types::datatype::table::counter::XID8;
use nodedb_types::datatype::table::pseudo::VOID;
use nodedb_types::datatype::table::snapshot::{PG_SNAPSHOT, TXID_SNAPSHOT};
use nodedb_types::{CollectionId, DataType, RelationName};

use super::{
    Attributes, CallOrigin, Callee, Compiled, Declared, Form, Language, Mode, Parameter, Routine,
    RoutineKind,
};
use crate::name::PG_CATALOG;
use crate::volatility::Volatility;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Internal {
    Sleep,
    SleepFor,
    SleepUntil,
    SetConfig,
    /// `current_setting` in a statement that may change a setting.
    CurrentSetting,
    SetSeed,
    /// `pg_terminate_backend` with a time to wait.
    Terminate,
    TransactionId,
    TransactionIdIfAssigned,
    TransactionStatus,
    CurrentSnapshot,
    ExportSnapshot,
    Embed,
    Rerank,
    Event(super::EventFunction),
    /// Runs a subquery that locks rows for one outer row. The statement serves this call itself, not its session.
    LockRows,
    /// Returns the id of the row with a key, for `ctid` in `RETURNING`. The arguments are the OID of a table and the key.
    RowId,
}

const TEXT: DataType = DataType::Text(None);

#[rustfmt::skip]
const FUNCTIONS: [(&str, Internal, &[DataType], DataType); 17] = [
    ("pg_sleep", Internal::Sleep, &[DataType::Float8], VOID),
    ("pg_sleep_for", Internal::SleepFor, &[DataType::Interval], VOID),
    ("pg_sleep_until", Internal::SleepUntil, &[DataType::TimestampTz], VOID),
    ("set_config", Internal::SetConfig, &[TEXT, TEXT, DataType::Bool], TEXT),
    ("embed", Internal::Embed, &[TEXT, TEXT], DataType::Vector(None)),
    ("setseed", Internal::SetSeed, &[DataType::Float8], VOID),
    ("pg_terminate_backend", Internal::Terminate, &[DataType::Int4, DataType::Int8], DataType::Bool),
    ("pg_export_snapshot", Internal::ExportSnapshot, &[], TEXT),
    ("txid_current", Internal::TransactionId, &[], DataType::Int8),
    ("txid_current_if_assigned", Internal::TransactionIdIfAssigned, &[], DataType::Int8),
    ("txid_status", Internal::TransactionStatus, &[DataType::Int8], TEXT),
    ("txid_current_snapshot", Internal::CurrentSnapshot, &[], TXID_SNAPSHOT),
    ("pg_current_xact_id", Internal::TransactionId, &[], XID8),
    ("pg_current_xact_id_if_assigned", Internal::TransactionIdIfAssigned, &[], XID8),
    ("pg_xact_status", Internal::TransactionStatus, &[XID8], TEXT),
    ("pg_current_snapshot", Internal::CurrentSnapshot, &[], PG_SNAPSHOT),
    ("rerank", Internal::Rerank, &[TEXT, TEXT, TEXT], DataType::Float8),
];

static ROUTINES: LazyLock<[Arc<Routine>; FUNCTIONS.len()]> = LazyLock::new(|| {
    std::array::from_fn(|at| {
        let (name, internal, parameters, returns) = FUNCTIONS[at];
        let parameter = |data_type: &DataType| Parameter {
            name: None,
            mode: Mode::In,
            declared: Declared::Is(*data_type),
            default: None,
        };
        Arc::new(Routine {
            id: CollectionId(at as u32),
            name: RelationName::new(PG_CATALOG, name),
            kind: RoutineKind::Function,
            language: Language::Internal(internal),
            source: name.to_owned(),
            form: Form::Quoted,
            parameters: parameters.iter().map(parameter).collect(),
            returns: Declared::Is(returns),
            returns_set: false,
            attributes: Attributes {
                is_strict: internal != Internal::SetConfig,
                volatility: match internal {
                    Internal::Embed
                    | Internal::Rerank
                    | Internal::TransactionId
                    | Internal::TransactionIdIfAssigned
                    | Internal::CurrentSnapshot => Volatility::Stable,
                    _ => Volatility::Volatile,
                },
                ..Attributes::default()
            },
            requires: Default::default(),
            access: Default::default(),
            comments: Default::default(),
            compiled: Default::default(),
        })
    })
});

pub fn internal_routines(name: &str) -> impl Iterator<Item = Arc<Routine>> {
    let all = ROUTINES
        .iter()
        .chain(super::event::routines())
        .chain(super::library());
    all.filter(move |r| *r.name == *name).cloned()
}

/// Defines a volatile function that only the binder calls.
fn unlisted(id: u32, function: Internal, name: &str, returns: DataType) -> Routine {
    Routine {
        id: CollectionId(id),
        name: RelationName::new(PG_CATALOG, name),
        kind: RoutineKind::Function,
        language: Language::Internal(function),
        source: String::new(),
        form: Form::Quoted,
        parameters: Vec::new(),
        returns: Declared::Is(returns),
        returns_set: function == Internal::LockRows,
        attributes: Attributes::default(),
        requires: Default::default(),
        access: Default::default(),
        comments: Default::default(),
        compiled: Default::default(),
    }
}

impl Callee {
    /// Creates a call of a built-in function that returns a `bigint`, for a system column in `RETURNING`.
    pub fn of_internal(function: Internal, name: &str) -> Callee {
        let id = FUNCTIONS.len() as u32 + u32::from(function == Internal::RowId);
        Callee {
            routine: Arc::new(unlisted(id, function, name, DataType::Int8)),
            parameters: Vec::new(),
            returns: DataType::Int8,
            columns: Vec::new(),
            collation: None,
            domain_owner: None,
            origin: CallOrigin::Statement,
            is_of_rule: false,
            compiled: Compiled::default(),
        }
    }

    /// Creates a call of `current_setting` that asks the session each time. Its arguments are the name and `missing_ok`.
    /// A stable call in a condition is evaluated once, so an index can answer that condition.
    pub fn of_current_setting(volatility: Volatility) -> Callee {
        let id = FUNCTIONS.len() as u32 + 2;
        let mut routine = unlisted(id, Internal::CurrentSetting, "current_setting", TEXT);
        routine.attributes.volatility = volatility;
        Callee {
            routine: Arc::new(routine),
            parameters: Vec::new(),
            returns: TEXT,
            columns: Vec::new(),
            collation: None,
            domain_owner: None,
            origin: CallOrigin::Statement,
            is_of_rule: false,
            compiled: Compiled::default(),
        }
    }

    /// Creates the call that runs a correlated subquery with a locking clause, and returns its rows. `part` is the virtual table for the
    /// subquery among the parts of its statement, and `number` identifies it within that statement.
    pub fn of_locking_subquery(
        part: impl Any + Send + Sync,
        number: usize,
        returns: DataType,
    ) -> Callee {
        let id = u32::MAX - number as u32;
        let part: Arc<dyn Any + Send + Sync> = Arc::new(part);
        Callee {
            routine: Arc::new(unlisted(id, Internal::LockRows, "lock_rows", returns)),
            parameters: Vec::new(),
            returns,
            columns: Vec::new(),
            collation: None,
            domain_owner: None,
            origin: CallOrigin::Statement,
            is_of_rule: false,
            compiled: Compiled(OnceLock::from(part)),
        }
    }

    /// For a call from [`Callee::of_locking_subquery`], returns its part.
    pub(crate) fn part<T: Any>(&self) -> Option<&T> {
        let kept: &(dyn Any + Send + Sync) = &**self.compiled.0.get()?;
        kept.downcast_ref()
    }
}
