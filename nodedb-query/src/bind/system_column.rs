//! The system columns `ctid` and `tableoid`.
//!
//! `ctid` is made from the row's surrogate, so it stays the same when the row is updated.

use nodedb_expr::expr::Expr;
use nodedb_expr::function::registry::TID_OF_ROW;
use nodedb_expr::oid::table_oid;
use nodedb_expr::rel::Scan;
use nodedb_types::datatype::table::identifier::OID;
use nodedb_types::datatype::table::tid::TID;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use super::Binder;
use super::name::{NamedColumn, NamedRelation};
use super::state::Statement;

pub(super) const CTID: &str = "ctid";
pub(super) const TABLEOID: &str = "tableoid";
/// The name by which internal statements refer to `ctid`. It contains a NUL character, so no user column can shadow it.
pub const INTERNAL_CTID: &str = "\0ctid";
/// Only the target of a write has it, in `RETURNING`.
pub(super) const XMAX: &str = "xmax";
pub(super) const NAMES: [&str; 4] = [CTID, TABLEOID, INTERNAL_CTID, XMAX];

/// Returns the 0A000 error if `name` is one of PostgreSQL's system columns with transaction ids, which rows do not store.
pub(super) fn unsupported(name: &str) -> Option<Failure> {
    matches!(name, "xmin" | XMAX | "cmin" | "cmax").then(|| {
        Failure::unsupported(format!("the system column {name}")).with_hint(
            "Keep a version in a column of the table. An upsert can use xmax in RETURNING.",
        )
    })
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
    let mut owners = relations
        .iter()
        .filter(|r| r.scan.is_some() && name != XMAX || listed(r).is_some());
    let Some(relation) = owners.next() else {
        return Ok(None);
    };
    if owners.next().is_some() {
        let message = format!("column reference \"{name}\" is ambiguous");
        return Err(Failure::new(SqlState::AmbiguousColumn, message));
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

/// Returns an expression for the system column `name` (`ctid` or `tableoid`) of the rows that `scan` reads.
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
    if let Some(tree) = &scan.partitions {
        let oid = Expr::Column {
            id: tree.oid,
            data_type: DataType::Int8,
            outer,
        };
        return binder.coerce(oid, OID);
    }
    // An outer join makes it NULL.
    let oid = Expr::Constant(Value::Int8(table_oid(&scan.collection)), DataType::Int8);
    let oid = Expr::Case {
        branches: vec![(
            Expr::IsNull(Box::new(position)),
            Expr::Constant(Value::Null, DataType::Int8),
        )],
        otherwise: Box::new(oid),
        data_type: DataType::Int8,
    };
    binder.coerce(oid, OID)
}

/// Allocates a column for `ctid` or `tableoid`, for a relation that computes the value itself.
pub(super) fn new_system_column(statement: &mut Statement, name: &str) -> NamedColumn {
    let id = statement.column_id();
    NamedColumn {
        name: name.to_owned(),
        id,
        data_type: if name == CTID { TID } else { OID },
    }
}
