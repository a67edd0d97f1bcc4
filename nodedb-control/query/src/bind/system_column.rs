//! The system columns.
//!
//! * `ctid` is made from the row's surrogate, so it stays the same when the row is updated.
//! * `xmin` is made from the commit timestamp of the row's version. If the writing transaction has an id, it is that id.
//! * `xmax`, `cmin` and `cmax` are 0: a visible row is not deleted, and a commit shows all its rows at once.

use std::sync::Arc;

use nodedb_expr::expr::Expr;
use nodedb_expr::function::clause::{OWN_XID, XMIN_OF_VERSION};
use nodedb_expr::function::registry::TID_OF_ROW;
use nodedb_expr::oid::table_oid;
use nodedb_expr::rel::{ColumnId, Scan};
use nodedb_expr::routine::{Callee, Internal};
use nodedb_types::datatype::table::counter::{CID, XID};
use nodedb_types::datatype::table::identifier::OID;
use nodedb_types::datatype::table::tid::TID;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use super::Binder;
use super::name::{NamedColumn, NamedRelation};
use super::record::call;
use super::state::Statement;
use crate::catalog_tables::SYSTEM_COLUMNS;

pub(super) const CTID: &str = "ctid";
pub(super) const TABLEOID: &str = "tableoid";
/// The name by which internal statements refer to `ctid`. It contains a NUL character, so no user column can shadow it.
pub const INTERNAL_CTID: &str = "\0ctid";
pub(super) const XMIN: &str = "xmin";
pub(super) const XMAX: &str = "xmax";
/// The `xmin` of a row that every transaction sees.
const FROZEN: i64 = 2;

/// Whether `name` is that of a system column.
pub(super) fn is_name(name: &str) -> bool {
    name == INTERNAL_CTID || SYSTEM_COLUMNS.iter().any(|(own, _)| *own == name)
}

fn type_of(name: &str) -> DataType {
    let found = SYSTEM_COLUMNS.iter().find(|(own, _)| *own == name);
    found.map_or(TID, |(_, data_type)| *data_type)
}

fn bigint(number: i64) -> Expr {
    Expr::Constant(Value::Int8(number), DataType::Int8)
}

/// Whether an unqualified `name` can mean a column or a field of an outer query. Unlike in PostgreSQL, these can be called
/// `xmin` or `xmax`, as the edges of a box often are.
pub(super) fn yields_to_outer(binder: &Binder<'_>, name: &str) -> bool {
    let mut relations = binder.levels.scopes.iter().flat_map(|own| &own.relations);
    matches!(type_of(name), XID | CID)
        && (binder.has_column(&[name.to_owned()]) || relations.any(|own| own.document.is_some()))
}

/// Resolves the system column `name` in whichever of `relations` has it. `depth` is the depth of their scope.
pub(super) fn find(
    binder: &mut Binder<'_>,
    relations: &[NamedRelation],
    name: &str,
    depth: usize,
) -> Result<Option<Expr>> {
    let name = if name == INTERNAL_CTID { CTID } else { name };
    let listed =
        |relation: &NamedRelation| relation.system.iter().find(|c| c.name == name).cloned();
    // In a document collection, these are the names of fields.
    let is_field = |r: &NamedRelation| r.document.is_some() && matches!(type_of(name), XID | CID);
    let mut owners = relations
        .iter()
        .filter(|r| (r.scan.is_some() && is_name(name) || listed(r).is_some()) && !is_field(r));
    let Some(relation) = owners.next() else {
        return Ok(None);
    };
    if owners.next().is_some() {
        let message = format!("column reference \"{name}\" is ambiguous");
        return Err(Failure::new(SqlState::AmbiguousColumn, message));
    }
    if name != TABLEOID && binder.definition.is_row_expression() {
        let message =
            format!("system column \"{name}\" cannot be used in the definition of a table");
        return Err(Failure::new(SqlState::InvalidColumnReference, message));
    }
    // It needs the privilege to read the whole table.
    binder.statement.permissions.names_all(&relation.columns);
    let value = match (listed(relation), &relation.scan) {
        (Some(column), _) => binder.value_of(&column, depth > 0),
        (None, Some(scan)) => of_scan(binder, scan, name, depth > 0)?,
        (None, None) => return Ok(None),
    };
    Ok(Some(value))
}

/// Returns 0A000 for a system column that was not found, if PostgreSQL has it in this place.
pub(super) fn refusal(binder: &Binder<'_>, name: &str) -> Option<Failure> {
    let mut relations = binder.levels.scopes.iter().flat_map(|own| &own.relations);
    let definition = &binder.definition;
    let what = match name {
        TABLEOID if definition.is_row_expression() || definition.is_trigger_condition() => {
            "tableoid in the definition of a table or a trigger"
        }
        CTID if binder.statement.reads_catalog && relations.any(|own| !own.system.is_empty()) => {
            "the ctid of a system catalog"
        }
        _ => return None,
    };
    Some(Failure::unsupported(what))
}

/// Returns an expression for the system column `name` of the rows that `scan` reads.
pub(super) fn of_scan(
    binder: &mut Binder<'_>,
    scan: &Scan,
    name: &str,
    outer: bool,
) -> Result<Expr> {
    let id = Expr::Column {
        id: scan.identity[0],
        data_type: DataType::Int8,
        outer,
    };
    let position = Expr::Call {
        function: &TID_OF_ROW,
        arguments: vec![id],
        returns: TID,
    };
    if name == CTID {
        return Ok(position);
    }
    if name == XMIN {
        let version = Expr::Column {
            id: scan.identity[1],
            data_type: DataType::Int8,
            outer,
        };
        binder.statement.calls.reads_xmin = true;
        let xmin = Expr::Volatile {
            function: &XMIN_OF_VERSION,
            arguments: vec![version, call(&OWN_XID, Vec::new(), DataType::Int8)],
            returns: DataType::Int8,
            state: None,
        };
        return binder.coerce(xmin, XID);
    }
    if let Some(tree) = scan.partitions.as_ref().filter(|_| name == TABLEOID) {
        let oid = Expr::Column {
            id: tree.oid,
            data_type: DataType::Int8,
            outer,
        };
        return binder.coerce(oid, OID);
    }
    // An outer join makes it NULL.
    let value = match name {
        TABLEOID => table_oid(&scan.collection),
        _ => 0,
    };
    let value = Expr::Case {
        branches: vec![(
            Expr::IsNull(Box::new(position)),
            Expr::Constant(Value::Null, DataType::Int8),
        )],
        otherwise: Box::new(bigint(value)),
        data_type: DataType::Int8,
    };
    binder.coerce(value, type_of(name))
}

/// Returns a system column whose name stands for `value`.
pub(super) fn computed(statement: &mut Statement, name: &str, value: Expr) -> NamedColumn {
    let id = statement.column_id();
    statement.columns.merged_values.insert(id, value);
    NamedColumn {
        name: name.to_owned(),
        id,
        data_type: type_of(name),
    }
}

/// Returns the system columns of the catalog relation `oid`. Its rows are computed, so they have no `ctid`.
pub(super) fn of_catalog(statement: &mut Statement, oid: i64) -> Result<Vec<NamedColumn>> {
    let column = |(name, data_type): &(&str, DataType)| {
        let value = match *name {
            TABLEOID => oid,
            XMIN => FROZEN,
            _ => 0,
        };
        let value = Expr::Constant(Value::Int8(value).coerce(data_type)?, *data_type);
        Ok(computed(statement, name, value))
    };
    SYSTEM_COLUMNS[1..].iter().map(column).collect()
}

/// Returns the id of the statement's transaction, which is the `xmin` of the rows that it writes.
pub(super) fn own_xid(binder: &mut Binder<'_>) -> Result<Expr> {
    let id = Expr::Routine {
        callee: Arc::new(Callee::of_internal(Internal::TransactionId, "txid_current")),
        arguments: Vec::new(),
    };
    binder.coerce(id, XID)
}

/// Returns the `ctid` of a row that `scan`'s table has just got. A core assigns it, so it is looked up by the column `key`.
pub(super) fn ctid_of_written(scan: &Scan, key: ColumnId) -> Expr {
    let table = match &scan.partitions {
        Some(tree) => Expr::column(tree.oid, DataType::Int8),
        None => bigint(table_oid(&scan.collection)),
    };
    let id = Expr::Routine {
        callee: Arc::new(Callee::of_internal(Internal::RowId, "row_id")),
        arguments: vec![table, Expr::column(key, DataType::Bytea)],
    };
    call(&TID_OF_ROW, vec![id], TID)
}
