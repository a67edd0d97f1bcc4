//! Keeps a role from storing a mask in a column that is hidden from it.
//!
//! | the new value | effect |
//! |---|---|
//! | equals the mask of the row that is updated | the stored value stays |
//! | is computed from a mask by the statement | 42501 |
//! | has the literal text of the column's mask, as an outdated mask or that of another row has | 42501 |
//! | replaces a document, an array or a row of which the mask shows a part | 42501 |
//!
//! No outcome depends on a plain value (S1).

use nodedb_expr::expr::Expr;
use nodedb_expr::function::compare::has_equality;
use nodedb_expr::function::mask::REFUSE_MASK;
use nodedb_expr::rel::Scan;
use nodedb_types::access::{Authority, ObjectKind, Part, Privilege};
use nodedb_types::{Collection, DataType, Result, Value};

use super::guard::{combinations, is_mask_of};
use super::{Hidden, column_name};
use crate::bind::record::call;
use crate::bind::shared::with_shared;
use crate::bind::state::Statement;
use crate::context::BindContext;

/// Prepares a value that is used several times. Its second result goes to [`with_shared`].
type Share<'a> = &'a dyn Fn(Expr) -> (Expr, Option<Expr>);

/// The functions that put literal text into every result.
const JOINING: [&str; 5] = ["||", "concat", "lpad", "overlay", "rpad"];

/// Returns the hidden column at position `at` of the table that the statement writes, and its mask.
fn target<'b>(
    statement: &'b Statement,
    table: &Collection,
    at: usize,
) -> Option<(&'b Hidden, &'b Expr)> {
    let mut all = statement.permissions.masked.0.iter().rev();
    all.find_map(|own| {
        let mask = statement.columns.merged_values.get(&own.shown)?;
        let is_it = own.table.id == table.id && own.at == at;
        (is_it && !table.columns[at].is_generated).then_some((own, mask))
    })
}

/// Builds the test whether two values of one type are equal or both NULL.
fn same(left: Expr, right: Expr) -> Expr {
    let is_comparable = has_equality(left.data_type());
    let [left, right] = [left, right].map(|operand| match Box::new(operand) {
        operand if is_comparable => operand,
        operand => Box::new(Expr::Cast {
            operand,
            to: DataType::Text(None),
            explicit: true,
        }),
    });
    Expr::Same(left, right)
}

/// Wraps `value`, so that it fails with 42501 where `is_refused` holds. `action` is as for [`Collection::masked`].
fn refusing(value: Expr, is_refused: Expr, column: &Hidden, action: &str) -> Expr {
    let (failure, data_type) = (column.table.masked(column.at, action), value.data_type());
    let [message, detail] = [failure.message(), failure.detail().unwrap_or_default()]
        .map(|text| Expr::Constant(Value::Text(text.to_owned()), DataType::Text(None)));
    let arguments = vec![value, is_refused, message, detail];
    call(&REFUSE_MASK, arguments, data_type)
}

fn without_casts(mut e: &Expr) -> &Expr {
    while let Expr::Cast { operand, .. } = e {
        e = operand;
    }
    e
}

/// Whether `e` computes something from a mask of the column `name`. Returning the mask itself, as `coalesce($1, card)`
/// may, is no computation.
fn computes_from(e: &Expr, name: &str) -> bool {
    let reads = |e: &Expr| e.any(|part| is_mask_of(part, name));
    match without_casts(e) {
        Expr::Coalesce(all, _) if let [first @ .., last] = &all[..] => {
            first.iter().any(reads) || computes_from(last, name)
        }
        Expr::Case {
            branches,
            otherwise,
            ..
        } => {
            let decides = |(when, then): &(Expr, Expr)| reads(when) || computes_from(then, name);
            branches.iter().any(decides) || computes_from(otherwise, name)
        }
        // A cast to another type may round the mask, which would then count as a new value.
        other if column_name(other) == Some(name) => {
            matches!(e, Expr::Cast { explicit: true, .. })
        }
        other => reads(other),
    }
}

/// Fails with 42501 if the statement may compute the new value of `column` from a mask. `own` is the scan of the row that
/// is updated.
fn check_source(
    statement: &Statement,
    column: &Hidden,
    value: &Expr,
    own: Option<&Scan>,
) -> Result<()> {
    let (permissions, read) = (&statement.permissions, value.columns());
    // `SET (a, b) = (SELECT …)` assigns the fields of a row that is computed apart.
    let rows = statement.substitutes.row_values.iter();
    let rows = rows.filter(|(id, _)| read.iter().any(|(own, _)| own == id));
    let rows = Vec::from_iter(rows.map(|(_, row)| row));
    let reads_others = value.has_subquery()
        || (read.iter()).any(|(id, _)| own.is_none_or(|scan| scan.position(*id).is_none()));
    let is_source = |other: &Hidden| {
        let name = &*other.table.columns[other.at].name;
        let reads = |e: &Expr| e.any(|part| is_mask_of(part, name));
        if other.key != column.key {
            reads_others && permissions.has_named(&[other.plain])
        } else if other.is_read_by_from && reads_others {
            true
        } else if other.at == column.at {
            computes_from(value, name) || rows.iter().copied().any(reads)
        } else {
            reads(value) || rows.iter().copied().any(reads)
        }
    };
    if permissions.masked.0.iter().any(is_source) {
        let action = "Computing its new value from a masked one";
        return Err(column.table.masked(column.at, action));
    }
    Ok(())
}

/// Whether `mask` puts literal text into each of its results, and reads no other column than `column`.
fn has_literal(column: &Hidden, mask: &Expr) -> bool {
    let is_literal = |e: &Expr| matches!(e.constant(), Some(Value::Text(text)) if !text.is_empty());
    let Some(result) = mask.children().last().map(without_casts) else {
        return false;
    };
    let joins = matches!(result, Expr::Call { function, .. } if JOINING.contains(&function.name));
    matches!(mask.data_type(), DataType::Text(_) | DataType::Char(_))
        && (is_literal(result) || joins && result.any(is_literal))
        && (result.columns().iter()).all(|(id, _)| *id == column.plain)
        && !result.any(|part| matches!(part, Expr::With(..)))
}

/// Builds the test whether `value` is a result of a mask that [`has_literal`]. Masking such a value does not change it.
fn is_masked(column: &Hidden, mask: &Expr, value: &Expr) -> Expr {
    let of_value = |part: &Expr| (part.as_column() == Some(column.plain)).then(|| value.clone());
    let is_null = Expr::IsNull(Box::new(value.clone()));
    let masked = mask.clone().replace(&of_value);
    Expr::And(vec![is_null.negate(), same(value.clone(), masked)])
}

const STORING: &str = "Storing a value that has the form of its mask";

/// Returns what an `INSERT` writes to the column at position `at` for `value`.
pub(super) fn inserted(
    statement: &Statement,
    share: Share<'_>,
    table: &Collection,
    at: usize,
    value: Expr,
) -> Result<Expr> {
    let Some((column, mask)) = target(statement, table, at) else {
        return Ok(value);
    };
    check_source(statement, column, &value, None)?;
    if !has_literal(column, mask) {
        return Ok(value);
    }
    let (value, shared) = share(value);
    let is_refused = is_masked(column, mask, &value);
    let value = refusing(value, is_refused, column, STORING);
    Ok(with_shared(shared, value))
}

/// Whether `mask` shows a part of a value that has parts. An application that edits it would lose the other parts.
fn shows_part(column: &Hidden, mask: &Expr) -> bool {
    let data_type = mask.data_type();
    let has_parts = matches!(
        data_type,
        DataType::Jsonb | DataType::Array(_) | DataType::Record(_)
    ) || data_type.name() == "json";
    let is_plain = |e: &Expr| e.as_column() == Some(column.plain);
    // `CASE WHEN … THEN value END` shows all or nothing.
    let is_part = |e: &Expr| !is_plain(e) && e.any(is_plain);
    has_parts
        && match mask.children().last() {
            Some(Expr::Case {
                branches,
                otherwise,
                ..
            }) => branches.iter().any(|(_, then)| is_part(then)) || is_part(otherwise),
            result => result.is_some_and(is_part),
        }
}

/// Rewrites the `SET` list of an update of `scan`. `is_view` says that the statement names a view of the table.
pub(super) fn updated(
    statement: &Statement,
    share: Share<'_>,
    (context, who): (&BindContext<'_>, &Authority),
    (scan, is_view): (&Scan, bool),
    assignments: &mut [(usize, Expr)],
) -> Result<()> {
    let table = &scan.collection;
    if (assignments.iter()).all(|(at, _)| target(statement, table, *at).is_none()) {
        return Ok(());
    }
    let leaves = scan.partitions.iter().flat_map(|tree| &tree.leaves);
    let leaves = leaves.map(|leaf| &leaf.scan.collection);
    let is_hidden = |at| statement.permissions.masked.hides(scan, at);
    let rules = combinations(table, leaves, &is_hidden, context)?;
    let given = assignments.to_vec();
    let stored =
        |at: usize| Expr::column(scan.columns[at], table.columns[at].data_type.unrounded());
    // An error must not tell about a value that the role may not read.
    let may_read = |at: usize| {
        let own = table.access.allows_part(Part::Column(at), who);
        let all = own.and(table.access.allows(ObjectKind::Table, who));
        is_view || all.has(Privilege::Select)
    };
    let changes = |(at, value): &(usize, Expr)| {
        if !may_read(*at) || value.is_volatile() || value.has_subquery() || value.calls_routine() {
            return Expr::bool(true);
        }
        let seen = target(statement, table, *at).map(|(_, mask)| mask.clone());
        same(value.clone(), seen.unwrap_or_else(|| stored(*at))).negate()
    };
    for (at, slot) in assignments {
        let at = *at;
        let Some((column, mask)) = target(statement, table, at) else {
            continue;
        };
        check_source(statement, column, slot, Some(scan))?;
        let (value, shared) = share(slot.clone());
        let is_mask = same(value.clone(), mask.clone());
        let is_combined = |(other, _): &&(usize, Expr)| {
            let has_both = |rule: &Vec<usize>| rule.contains(&at) && rule.contains(other);
            *other != at && !table.columns[*other].is_generated && rules.iter().any(has_both)
        };
        let others = Vec::from_iter(given.iter().filter(is_combined).map(changes));
        let mut new = value.clone();
        if others.is_empty() || may_read(at) {
            new = Expr::Case {
                branches: vec![(is_mask.clone(), stored(at))],
                otherwise: Box::new(new),
                data_type: table.columns[at].data_type.unrounded(),
            };
        }
        if !others.is_empty() && may_read(at) {
            // With the stored value kept, the change of the other column could reveal it.
            let is_refused = Expr::And(vec![is_mask.clone(), Expr::Or(others)]);
            let action = "Changing a column that a rule of the table combines with it";
            new = refusing(new, is_refused, column, action);
        }
        if shows_part(column, mask) && may_read(at) {
            let action = "Replacing a value of which the mask shows a part";
            new = refusing(new, is_mask.negate(), column, action);
        } else if has_literal(column, mask) {
            let mut terms = vec![is_masked(column, mask, &value)];
            terms.extend(may_read(at).then(|| is_mask.negate()));
            new = refusing(new, Expr::all(terms), column, STORING);
        }
        *slot = with_shared(shared, new);
    }
    Ok(())
}
