//! User-defined casts in expressions. See [`nodedb_expr::routine::indirect`].
//!
//! A cast applies where the built-in rules have none. One with a function also replaces a conversion through text. An implicit
//! cast is tried only after the arguments of a call or an operator have found no overload, so it makes nothing ambiguous.

use std::sync::Arc;

use nodedb_expr::coercion::{casts_explicitly, casts_implicitly, casts_on_assignment, category};
use nodedb_expr::expr::Expr;
use nodedb_expr::routine::Routine;
use nodedb_expr::routine::indirect::{CastContext, is_cast_from, is_type};
use nodedb_types::{DataType, Failure, Result, SqlState, Value, budget};
use sqlparser::tokenizer::Span;

use super::overload::Wanted;
use crate::bind::{Binder, document, type_of};

/// The most combinations of implicit casts that are tried for one call (B1).
const COMBINATIONS_MAX: usize = 256;

/// The types of arguments. `None` stands for a literal or a parameter without one.
type Types = Vec<Option<DataType>>;

/// The casts from the type `from` that apply in `context`.
fn casts_from(binder: &Binder<'_>, from: DataType, context: CastContext) -> Vec<Arc<Routine>> {
    let all = binder.context.catalog.indirect_routines();
    budget::spend(all.len());
    let applies = |own: &&Arc<Routine>| is_cast_from(own, from, context);
    all.iter().filter(applies).cloned().collect()
}

/// Converts `e` to the type `to`, without its modifier, if a user-defined cast does that in `context`. Returns any other
/// expression unchanged.
pub(in crate::bind) fn apply(
    binder: &mut Binder<'_>,
    e: Expr,
    to: DataType,
    context: CastContext,
) -> Result<Expr> {
    let Some(from) = type_of(&e) else {
        return Ok(e);
    };
    let mut casts = casts_from(binder, from, context).into_iter();
    let Some(cast) = casts.find(|own| is_type(&own.returns, to)) else {
        return Ok(e);
    };
    let is_built_in = match context {
        CastContext::Explicit => casts_explicitly(from, to),
        CastContext::Assignment => casts_on_assignment(from, to),
        CastContext::Implicit => casts_implicitly(from, to),
    };
    if is_built_in && cast.function().is_none() || document::is_field(&binder.statement, &e) {
        return Ok(e);
    }
    binder.note_called(cast.id);
    if cast.function().is_some() {
        return super::operator::function_call(binder, &cast, vec![e]);
    }
    let mut text = binder.convert(e, DataType::Text(None), true)?;
    if from == DataType::Bool {
        // Its output is `t`, and its cast to text gives `true`.
        let one = Expr::Constant(Value::Int4(1), DataType::Int4);
        text = binder.call("left", vec![text, one], Span::empty())?;
    }
    binder.convert(text, to.without_modifier(), true)
}

pub(in crate::bind) fn assigned(binder: &mut Binder<'_>, e: Expr, to: DataType) -> Result<Expr> {
    apply(binder, e, to, CastContext::Assignment)
}

pub(super) fn implicitly(binder: &mut Binder<'_>, e: Expr, to: DataType) -> Result<Expr> {
    apply(binder, e, to, CastContext::Implicit)
}

/// Returns the types that satisfy `fits` after the fewest implicit casts. `None` if `types` do so themselves, or if no casts
/// help. Fails with 42725 if several choices are equally good.
pub(super) fn implicit_types(
    binder: &mut Binder<'_>,
    types: &[Option<DataType>],
    fits: &dyn Fn(&[Option<DataType>]) -> bool,
) -> Result<Option<Types>> {
    if binder.context.catalog.indirect_routines().is_empty() || fits(types) {
        return Ok(None);
    }
    let mut all: Vec<(usize, Types)> = vec![(0, types.to_vec())];
    for (at, from) in types.iter().enumerate() {
        let before = all.len();
        let casts = from.map(|from| casts_from(binder, from, CastContext::Implicit));
        for cast in casts.unwrap_or_default() {
            let Wanted::Is(to) = binder.wanted(&cast.returns)? else {
                continue;
            };
            for known in 0..before.min(COMBINATIONS_MAX.saturating_sub(all.len())) {
                let (count, mut types) = all[known].clone();
                types[at] = Some(to);
                all.push((count + 1, types));
            }
        }
    }
    all.retain(|(_, types)| fits(types));
    let fewest = all.iter().map(|(count, _)| *count).min();
    all.retain(|(count, _)| Some(*count) == fewest);
    if all.len() > 1 {
        let message = "the implicit casts for these arguments are not unique";
        return Err(Failure::new(SqlState::AmbiguousFunction, message)
            .with_hint("You might need to add explicit type casts."));
    }
    Ok(all.pop().map(|(_, types)| types))
}

/// Applies the casts of [`implicit_types`] to `arguments`. Returns whether there were any.
pub(in crate::bind) fn fit(
    binder: &mut Binder<'_>,
    arguments: &mut [Expr],
    fits: &dyn Fn(&[Option<DataType>]) -> bool,
) -> Result<bool> {
    if binder.context.catalog.indirect_routines().is_empty() {
        return Ok(false);
    }
    let of = |e: &Expr| type_of(e).filter(|_| !document::is_field(&binder.statement, e));
    let given = Vec::from_iter(arguments.iter().map(of));
    let Some(types) = implicit_types(binder, &given, fits)? else {
        return Ok(false);
    };
    for (e, to) in arguments.iter_mut().zip(types) {
        if let Some(to) = to {
            *e = implicitly(binder, std::mem::replace(e, Expr::bool(true)), to)?;
        }
    }
    Ok(true)
}

/// Whether casts from `given` to `types` give a value a user-defined type. Built-in functions and operators take those only
/// as polymorphic arguments, which ask for no cast. Otherwise the owner of any type could run code in their calls (S3).
pub(in crate::bind) fn has_new_user_type(
    given: &[Option<DataType>],
    types: &[Option<DataType>],
) -> bool {
    let mut pairs = given.iter().zip(types);
    pairs.any(|(from, to)| from != to && to.is_some_and(|to| to.user_name().is_some()))
}

/// Applies implicit casts to two operands that no built-in comparison takes. The comparisons of enums, rows and arrays are
/// polymorphic, so nothing is cast to these types.
pub(in crate::bind) fn comparable(binder: &mut Binder<'_>, l: Expr, r: Expr) -> Result<[Expr; 2]> {
    let given = [type_of(&l), type_of(&r)];
    let fits = |types: &[Option<DataType>]| match types {
        [Some(l), Some(r)] => {
            nodedb_expr::coercion::comparison_type(*l, *r).is_some()
                && (*types == given || !["E", "C", "A"].contains(&category(*l)))
        }
        _ => true,
    };
    let mut both = [l, r];
    fit(binder, &mut both, &fits)?;
    Ok(both)
}
