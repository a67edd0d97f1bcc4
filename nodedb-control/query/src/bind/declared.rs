//! The declared types of expressions: their modifiers and domains.
//!
//! The type of an [`Expr`] says how it is computed. It has no domain and no precision of seconds, and it has the digits
//! that a sum or a literal is known to have. The type that SQL sees is derived here from the expression as it was written.
//! It matters only for a query's columns and for `pg_typeof`.
//!
//! The rules are those of PostgreSQL. A column, a field and a cast have a modifier and a domain. `CASE`, `COALESCE`,
//! `GREATEST`, `ARRAY`, `VALUES` and set operations keep them if all inputs agree. Functions and operators drop them.

use nodedb_expr::expr::{Expr, Unknown};
use nodedb_expr::function::collation::COLLATE;
use nodedb_expr::function::record::FIELD_AT;
use nodedb_expr::name::schema_and_name;
use nodedb_expr::rel::SubqueryKind;
use nodedb_expr::type_name::standard_domain;
use nodedb_expr::user_type::Declared;
use nodedb_types::datatype::Registry;
use nodedb_types::{DataType, Result, Value};
use sqlparser::ast;

use super::Binder;

/// The OID of the type of a literal that has none yet.
const UNKNOWN: u32 = 705;

/// Returns `found` if it describes values of the type `of`, and otherwise that type without its modifier.
pub(super) fn or_plain(found: Option<Declared>, of: DataType) -> Declared {
    let plain = of.without_modifier();
    let fits = |own: &Declared| own.data_type.without_modifier() == plain;
    found.filter(fits).unwrap_or(plain.into())
}

/// Returns the type that all of these have, if they agree.
pub(super) fn in_common(all: impl IntoIterator<Item = Declared>) -> Option<Declared> {
    let mut all = all.into_iter();
    let first = all.next()?;
    all.all(|other| other == first).then_some(first)
}

/// Returns the type of an expression with its modifier and its domain. `bound` must be bound from `written`.
pub(super) fn declared_of(binder: &mut Binder<'_>, written: &ast::Expr, bound: &Expr) -> Declared {
    or_plain(declaration(binder, written, bound), bound.data_type())
}

/// Like [`declared_of`], for an expression that was not written, such as a column that `*` stands for.
pub(super) fn declared_value(binder: &Binder<'_>, bound: &Expr) -> Declared {
    let first = |list: &[Expr]| list.first().map(|own| declared_value(binder, uncast(own)));
    let found = match bound {
        Expr::Column { id, .. } => binder.statement.columns.declared(*id),
        Expr::Subquery(query) if query.kind == SubqueryKind::Scalar => {
            let column = query.columns.first();
            column.and_then(|(id, _)| binder.statement.columns.declared(*id))
        }
        Expr::Coalesce(values, _) => in_common(values.iter().map(|e| declared_value(binder, e))),
        Expr::Cast {
            to: to @ DataType::Rounded(..),
            ..
        } => Some((*to).into()),
        Expr::Call {
            function,
            arguments,
            returns,
        } => match function.name {
            "array_element" => first(arguments).map(Declared::element),
            "array_slice" => first(arguments).map(Declared::described),
            name if name == FIELD_AT.name => super::record::accessed_field(bound)
                .map(|field| field.declared())
                .filter(|own| own.domain.is_some())
                .or(Some((*returns).into())),
            _ => None,
        },
        _ => None,
    };
    or_plain(found, bound.data_type())
}

/// The type that all of these expressions have, if they agree.
fn declared_in_common<'e>(
    binder: &mut Binder<'_>,
    written: impl IntoIterator<Item = &'e ast::Expr>,
    bound: impl IntoIterator<Item = &'e Expr>,
) -> Option<Declared> {
    let pairs = written.into_iter().zip(bound);
    in_common(pairs.map(|(written, bound)| declared_of(binder, written, bound)))
}

fn declaration(binder: &mut Binder<'_>, written: &ast::Expr, bound: &Expr) -> Option<Declared> {
    use ast::Expr as E;
    match (written, bound) {
        (E::Nested(inner), _) => declaration(binder, inner, bound),
        (
            E::Collate { expr, .. },
            Expr::Call {
                function,
                arguments,
                ..
            },
        ) if function.name == COLLATE.name => declaration(binder, expr, arguments.first()?),
        (E::Collate { expr, .. }, _) => declaration(binder, expr, bound),
        (E::Cast { data_type, .. } | E::TypedString(ast::TypedString { data_type, .. }), _) => {
            standard_domain(data_type).or_else(|| binder.declared_type(data_type).ok())
        }
        (E::Case { .. }, Expr::With(_, body)) => declaration(binder, written, body),
        (
            E::Case {
                conditions,
                else_result,
                ..
            },
            Expr::Case {
                branches,
                otherwise,
                ..
            },
        ) => {
            let written = conditions.iter().map(|when| &when.result);
            let bound = branches.iter().map(|(_, result)| result);
            let written = written.chain([else_result.as_deref()?]);
            declared_in_common(binder, written, bound.chain([&**otherwise]))
        }
        (E::Array(array), Expr::Call { arguments, .. }) => {
            let items = arguments.iter().map(uncast);
            let item = declared_in_common(binder, &array.elem, items)?;
            item.array().or(Some(item))
        }
        (E::Function(call), _) => declared_call(binder, call, bound),
        (
            E::Identifier(_)
            | E::CompoundIdentifier(_)
            | E::Subquery(_)
            | E::CompoundFieldAccess { .. },
            _,
        ) => Some(declared_value(binder, bound)),
        _ => None,
    }
}

fn declared_call(binder: &mut Binder<'_>, call: &ast::Function, bound: &Expr) -> Option<Declared> {
    let (_, name, _) = schema_and_name(&call.name).ok()?;
    match (name.as_str(), bound) {
        ("coalesce" | "greatest" | "least", _) => {
            let written = binder.plain_arguments(call).ok()?;
            declared_in_common(binder, written, bound.children())
        }
        ("nullif", Expr::Case { otherwise, .. }) => {
            let first = *binder.plain_arguments(call).ok()?.first()?;
            Some(declared_of(binder, first, otherwise).described())
        }
        ("array", Expr::Coalesce(values, _)) => Some(declared_value(binder, values.first()?)),
        _ if let Some(domain) = binder.returned_domain(&call.name) => Some(domain),
        (
            _,
            Expr::Column { .. }
            | Expr::Cast {
                to: DataType::Rounded(..),
                ..
            },
        ) => Some(declared_value(binder, bound)),
        _ => None,
    }
}

/// Records the domain of a new column whose values are those of `argument`, or arrays of them. The column has no
/// modifier of its own.
pub(super) fn pass_domain(binder: &mut Binder<'_>, column: &Expr, argument: Option<&Expr>) {
    let (Expr::Column { id, data_type, .. }, Some(argument)) = (column, argument) else {
        return;
    };
    let own = declared_value(binder, uncast(argument));
    let fits = |own: &Declared| own.domain.is_some() && or_plain(Some(*own), *data_type) == *own;
    let forms = [Some(own), own.array(), Some(own.element())];
    if let Some(found) = forms.into_iter().flatten().find(fits) {
        binder.statement.columns.declare(*id, found);
    }
}

/// Binds `pg_typeof(written)`.
pub(super) fn type_of_call(binder: &mut Binder<'_>, written: &ast::Expr) -> Result<Expr> {
    let bound = binder.expr(written)?;
    let (oid, bound) = match bound {
        Expr::Unknown(Unknown::Null | Unknown::Text(..)) => (UNKNOWN, bound),
        other => {
            let typed = binder.resolve_unknown(other)?;
            (declared_of(binder, written, &typed).oid(), typed)
        }
    };
    binder.statement.has_passing_constants |= DataType::from_oid(oid).is_none() && oid != UNKNOWN;
    let data_type = Registry::Type.data_type();
    let constant = Expr::Constant(Registry::Type.value(oid.into()), data_type);
    if !bound.is_volatile() {
        return Ok(constant);
    }
    // The argument is evaluated for its effects.
    let never = Expr::IsNull(Box::new(Expr::IsNull(Box::new(bound))));
    Ok(Expr::Case {
        branches: vec![(never, Expr::Constant(Value::Null, data_type))],
        otherwise: Box::new(constant),
        data_type,
    })
}

/// Returns an expression without the cast that it has got as an argument.
fn uncast(e: &Expr) -> &Expr {
    match e {
        Expr::Cast {
            operand,
            explicit: false,
            ..
        } => operand,
        other => other,
    }
}
