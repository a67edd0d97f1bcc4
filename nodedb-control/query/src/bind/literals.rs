//! Binds a statement whose literals were replaced by parameters, so that other statements can share the result.
//!
//! The binder never sees the values, so it cannot build one into the statement. A number is a parameter of the literal's
//! own type. Wherever the binder would convert a literal, it records a [`Conversion`] and takes a further parameter for
//! the result. Each execution repeats these conversions. If one fails, the statement is bound with its literals, which
//! reports the error and its position.

use nodedb_expr::coercion::is_number;
use nodedb_expr::expr::{Expr, Unknown};
use nodedb_expr::function::cast::cast;
use nodedb_expr::function::relative_time::is_temporal;
use nodedb_sql::literals::Literal;
use nodedb_types::name::Sought;
use nodedb_types::text::{Style, parse_in};
use nodedb_types::{Collection, DataType, Failure, RelationName, Result, Value};
use sqlparser::ast;

use super::state::Statement;
use super::{Binder, Bound, bind_statement, expression};
use crate::context::BindContext;

/// The state of binding a statement whose first parameters stand for literals.
pub(super) struct Literals {
    /// The type of each literal. A string has none.
    types: Vec<Option<DataType>>,
    conversions: Vec<Conversion>,
    /// Whether a literal is used in a way that no conversion describes.
    is_refused: bool,
}

/// Computes a parameter from the earlier parameter `from`.
#[derive(PartialEq)]
pub(super) struct Conversion {
    from: usize,
    to: DataType,
    explicit: bool,
}

impl Literals {
    /// Strings have other rules than parameters beside the fields of documents.
    pub(super) fn note_table(&mut self, table: &Collection) {
        self.is_refused |= table.document().is_some() && self.types.contains(&None);
    }
}

/// Returns the value of a literal, and its type unless it is a string.
pub(crate) fn value_of(literal: Literal<'_>) -> Option<(Value, Option<DataType>)> {
    match literal {
        Literal::String(text) => Some((Value::Text(text.into_owned()), None)),
        Literal::Number(digits) => match expression::number(digits).ok()? {
            Expr::Constant(value, data_type) => Some((value, Some(data_type))),
            _ => None,
        },
    }
}

/// Whether a function treats literal arguments like any other values. `round` and `nextval` are among those that do not.
pub(crate) fn takes_values(name: &str, context: &BindContext<'_>) -> bool {
    let names = context.session.inputs.path.resolver(|_| true);
    let look = |schema: &str| {
        context
            .catalog
            .routines_named(&RelationName::new(schema, name))
            .pop()
    };
    let is_routine = || names.search(Sought::Other, look).next().is_some();
    matches!(name, "lower" | "upper") || !super::has_built_in_meaning(name) && is_routine()
}

/// Binds a statement whose parameters stand for literals of the types `types`. Returns `None` if the statement must be
/// bound with its literals.
pub(crate) fn bind(
    statement: &ast::Statement,
    types: &[Option<DataType>],
    context: &BindContext<'_>,
) -> Option<Bound> {
    let new_binder = || {
        let mut binder = Binder::new(context, types);
        binder.statement.parameters.literals = Some(Literals {
            types: types.to_vec(),
            conversions: Vec::new(),
            is_refused: false,
        });
        binder
    };
    bind_statement(statement, new_binder).ok()
}

/// If `e` stands for a literal that would be converted while it is bound, returns the parameter for the result.
pub(super) fn converted(
    statement: &mut Statement,
    e: &Expr,
    to: DataType,
    explicit: bool,
) -> Option<Expr> {
    let literals = statement.parameters.literals.as_mut()?;
    let from = match (e, to) {
        (Expr::Parameter(..), DataType::WideNumeric(..)) => {
            literals.is_refused = true;
            return None;
        }
        // The text may be `now`, which only the binder can read.
        (Expr::Parameter(_, DataType::Text(_)), _) if is_temporal(to) => {
            literals.is_refused = true;
            return None;
        }
        (_, DataType::Rounded(..)) => return None,
        (Expr::Parameter(at, of), _) if *of != to && is_number(*of) && is_number(to) => *at,
        (Expr::Unknown(Unknown::Parameter(at)), _) => {
            literals.is_refused |= !is_only_parsed(to, explicit);
            *at
        }
        _ => return None,
    };
    // A row comparison uses each value twice, and the planner must see that both are the same.
    let (conversion, known) = (Conversion { from, to, explicit }, &mut literals.conversions);
    let at = known.iter().position(|other| *other == conversion);
    let at = at.unwrap_or_else(|| {
        known.push(conversion);
        statement.parameters.types.push(Some(to));
        known.len() - 1
    });
    Some(Expr::Parameter(literals.types.len() + at, to))
}

/// Whether a string becomes a value of exactly the type `to` by parsing alone.
fn is_only_parsed(to: DataType, explicit: bool) -> bool {
    use DataType as T;
    match to {
        T::Text(Some(_)) | T::Char(_) => !explicit,
        T::BPCHAR => true,
        T::Logical(logical) => logical.is_enum(),
        T::Int2 | T::Int4 | T::Int8 | T::Float4 | T::Float8 | T::Numeric(Some(_)) => true,
        T::Bool | T::Text(None) | T::Bytea | T::Uuid | T::Jsonb => true,
        _ => has_date(to),
    }
}

fn has_date(of: DataType) -> bool {
    matches!(
        of,
        DataType::Date | DataType::Timestamp | DataType::TimestampTz
    )
}

/// Returns the conversions of a bound statement. Fails if a rule for parameters was applied to a literal.
pub(super) fn finish(statement: &mut Statement) -> Result<Vec<Conversion>> {
    let parameters = &mut statement.parameters;
    let Some(literals) = parameters.literals.take() else {
        return Ok(Vec::new());
    };
    let converted = literals.conversions.iter().map(|own| Some(own.to));
    let is_exact = !literals.is_refused
        && literals
            .types
            .iter()
            .copied()
            .chain(converted)
            .eq(parameters.types.iter().copied())
        && parameters.open.is_empty()
        && parameters.untyped.is_empty();
    if !is_exact {
        return Err(Failure::unsupported("a parameter in place of this literal"));
    }
    for of in &mut parameters.types {
        of.get_or_insert(DataType::Text(None));
    }
    Ok(literals.conversions)
}

impl Bound {
    /// Computes the parameters of a shared statement from the values of its literals. Returns `None` if a literal is
    /// invalid or depends on the current time.
    pub(crate) fn parameters_from(
        &self,
        mut values: Vec<Value>,
        style: &Style,
    ) -> Option<Vec<Value>> {
        for Conversion { from, to, explicit } in &self.conversions {
            values.push(match values.get(*from)? {
                Value::Text(text) => parse_in(text, to, style).ok()?,
                number => cast(number.clone(), to, *explicit).ok()?,
            });
        }
        Some(values)
    }
}
