//! Finds the collation of an expression, and applies it where text is ordered. See [`nodedb_expr::collation`].
//!
//! The rules are those of PostgreSQL (section 24.2 of its documentation). A `COLLATE` clause is explicit, and the collation
//! of a column is implicit. A text that is computed from texts gets theirs. An explicit collation wins over an implicit
//! one, and that over the default.

use nodedb_expr::collation::{DEFAULT, checked_collation, is_by_code_point, is_collatable};
use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::function::collation::{COLLATE, KEY, TEXT_OF_KEY};
use nodedb_expr::rel::SortKey;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};
use sqlparser::ast;

use super::Binder;
use super::record::call;
use super::state::Statement;

/// A non-default collation that the binder has derived for an expression. This type cannot represent the default collation.
#[derive(Clone, PartialEq, Debug)]
pub(super) enum Collation {
    Implicit(String),
    /// The expression combines parts with different implicit collations.
    Indeterminate,
    Explicit(String),
    /// The expression combines parts with different explicit collations.
    Conflict,
}

impl Collation {
    fn with(self, other: Collation) -> Collation {
        use Collation::{Conflict, Explicit, Indeterminate};
        match (self, other) {
            (own, other) if own == other => own,
            (Conflict, _) | (_, Conflict) | (Explicit(_), Explicit(_)) => Conflict,
            (explicit @ Explicit(_), _) | (_, explicit @ Explicit(_)) => explicit,
            _ => Indeterminate,
        }
    }
}

fn with_name(
    function: &'static nodedb_expr::function::Function,
    e: Expr,
    name: &str,
    returns: DataType,
) -> Expr {
    call(
        function,
        vec![e, Expr::Constant(Value::from(name), DataType::Text(None))],
        returns,
    )
}

/// Whether an expression is a call that computes a collation key, the sortable form of a text.
pub(super) fn is_key(e: &Expr) -> bool {
    matches!(e, Expr::Call { function, .. } if function.name == KEY.name)
}

/// Builds a call that converts the collation key `key` back to the original text.
pub(super) fn text_of_key(key: Expr) -> Expr {
    call(&TEXT_OF_KEY, vec![key], DataType::Text(None))
}

/// The built-in collation that stands behind `name`, if a user has created that name.
fn order_of(binder: &Binder<'_>, name: &str) -> Option<String> {
    let mut all = binder.context.catalog.collations().into_iter();
    all.find(|own| *own.name == *name)
        .map(|own| own.order.clone())
}

/// Binds the expression `e COLLATE name`.
pub(super) fn collate(
    binder: &mut Binder<'_>,
    e: &ast::Expr,
    name: &ast::ObjectName,
) -> Result<Expr> {
    let bound = binder.typed(e)?;
    let of = bound.data_type();
    if !binder.has_checked_names() {
        let all = binder.context.catalog.collations();
        nodedb_expr::collation::check_written(name, &all, |schema| binder.may_use(schema))?;
    }
    let created = |name: &str| order_of(binder, name);
    let name = checked_collation(name, of, created)?.unwrap_or(DEFAULT.to_owned());
    let name = created(&name).unwrap_or(name);
    if is_by_code_point(&name) && !binder.statement.rows.has_collations {
        return Ok(bound);
    }
    binder.statement.rows.has_collations = true;
    Ok(with_name(&COLLATE, bound, &name, of))
}

/// Binds `COLLATION FOR (e)`: the quoted name of the expression's collation, or NULL if it has none.
pub(super) fn name_of(binder: &mut Binder<'_>, e: &ast::Expr) -> Result<Expr> {
    // Otherwise a clause that changes no order is discarded.
    binder.statement.rows.has_collations = true;
    let bound = binder.expr(e)?;
    let name = match (
        super::type_of(&bound),
        collation_of(&binder.statement, &bound),
    ) {
        (Some(of), _) if !is_collatable(of.element_or_self()) => {
            let message = format!("collations are not supported by type {}", of.plain_name());
            return Err(Failure::new(SqlState::DatatypeMismatch, message));
        }
        (None, _) | (_, Some(Collation::Indeterminate | Collation::Conflict)) => None,
        (_, Some(Collation::Implicit(name) | Collation::Explicit(name))) => Some(name),
        (_, None) => Some(DEFAULT.to_owned()),
    };
    let name = name.map(|name| nodedb_types::quote::quoted(&name));
    Ok(Expr::Constant(name.into(), DataType::Text(None)))
}

/// Notes the collation that a column of a table was declared with.
pub(super) fn declare(binder: &mut Binder<'_>, id: ColumnId, name: Option<&String>) {
    if let Some(name) = name {
        let name = order_of(binder, name).unwrap_or_else(|| name.clone());
        let statement = &mut binder.statement;
        statement.rows.has_collations = true;
        statement
            .rows
            .collations
            .insert(id, Collation::Implicit(name));
    }
}

/// Records the collation of the new column `id`, which holds the values of the expressions `from`. An explicit
/// collation of these expressions becomes implicit in the column.
pub(super) fn inherit<'e>(
    statement: &mut Statement,
    id: ColumnId,
    from: impl IntoIterator<Item = &'e Expr>,
) {
    let found = match common(statement, from) {
        Some(Collation::Explicit(name)) if name == DEFAULT => None,
        Some(Collation::Explicit(name)) => Some(Collation::Implicit(name)),
        other => other,
    };
    statement
        .rows
        .collations
        .extend(found.map(|found| (id, found)));
}

/// Records the collation of the new column `id`, which combines the values of the two columns `from`. The collation is
/// derived from theirs.
pub(super) fn unite(statement: &mut Statement, id: ColumnId, from: [ColumnId; 2]) {
    inherit(
        statement,
        id,
        &from.map(|id| Expr::column(id, DataType::Text(None))),
    );
}

pub(super) fn common<'e>(
    statement: &Statement,
    all: impl IntoIterator<Item = &'e Expr>,
) -> Option<Collation> {
    let all = all
        .into_iter()
        .take_while(|_| statement.rows.has_collations);
    all.filter_map(|e| collation_of(statement, e))
        .reduce(Collation::with)
}

fn collation_of(statement: &Statement, e: &Expr) -> Option<Collation> {
    match e {
        Expr::Call {
            function,
            arguments,
            ..
        } if [COLLATE.name, KEY.name].contains(&function.name)
            && let Some(Value::Text(name)) = arguments[1].constant() =>
        {
            match function.name == KEY.name {
                true => collation_of(statement, &arguments[0]),
                false => Some(Collation::Explicit(name.clone())),
            }
        }
        Expr::Call {
            function,
            arguments,
            ..
        } if function.name == TEXT_OF_KEY.name => match &arguments[0] {
            Expr::Column { id, .. } => statement.rows.collations.get(id).cloned(),
            computed => common(statement, computed.children()),
        },
        _ if !is_collatable(e.data_type().element_or_self()) => None,
        Expr::Column { id, .. } => statement.rows.collations.get(id).cloned(),
        Expr::Subquery(query) => statement
            .rows
            .collations
            .get(&query.columns.first()?.0)
            .cloned(),
        _ => common(statement, e.children()),
    }
}

/// Replaces the text operands of a comparison or sort with their collation keys, and returns true. Returns false and
/// changes nothing for other types, or if the collation orders by code point.
pub(super) fn apply(statement: &Statement, operands: &mut [Expr]) -> Result<bool> {
    let Some(found) = common(statement, &*operands) else {
        return Ok(false);
    };
    let hint = "Use a COLLATE clause to choose one.";
    let name = match found {
        Collation::Implicit(name) | Collation::Explicit(name) if is_by_code_point(&name) => {
            return Ok(false);
        }
        Collation::Implicit(name) | Collation::Explicit(name) => name,
        Collation::Indeterminate => {
            let message = "could not determine which collation to use for string comparison";
            return Err(Failure::new(SqlState::IndeterminateCollation, message).with_hint(hint));
        }
        Collation::Conflict => {
            return Err(Failure::new(
                SqlState::CollationMismatch,
                "collation mismatch between explicit collations",
            ));
        }
    };
    for e in operands {
        if !matches!(e.data_type(), DataType::Text(_) | DataType::Char(_)) {
            let of = e.data_type().plain_name();
            return Err(Failure::unsupported(format!(
                "ordering type {of} by collation \"{name}\""
            )));
        }
        *e = with_name(
            &KEY,
            std::mem::replace(e, Expr::bool(true)),
            &name,
            DataType::Bytea,
        );
    }
    Ok(true)
}

/// Makes sort keys follow the collations of their expressions.
pub(super) fn collate_keys<'k>(
    statement: &Statement,
    keys: impl IntoIterator<Item = &'k mut SortKey>,
) -> Result<()> {
    let mut keys = keys.into_iter();
    keys.try_for_each(|key| apply(statement, std::slice::from_mut(&mut key.expr)).map(drop))
}
