//! User-defined operators in expressions. See [`nodedb_expr::routine::indirect`].
//!
//! They compete with PostgreSQL's built-in operators by the rules of [`overload`]. The winner becomes a call of its function.
//!
//! A stored definition writes such an operator as `OPERATOR(schema.symbol)`. So in stored text, and in the server's own
//! statements, a symbol alone is always a built-in operator, and no later operator can take it over (S3).

use std::sync::Arc;

use nodedb_expr::expr::{Expr, Unknown};
use nodedb_expr::function::operator_function::type_named;
use nodedb_expr::function::resolve::undefined;
use nodedb_expr::name::PG_CATALOG;
use nodedb_expr::routine::{Polymorphic, Routine, RoutineKind};
use nodedb_expr::type_name::array_type;
use nodedb_sql::build::Sql;
use nodedb_sql::operator::Site;
use nodedb_sql::sql;
use nodedb_types::datatype::table::pseudo::RECORD;
use nodedb_types::name::Sought;
use nodedb_types::{DataType, Failure, Result, SqlState, Value, budget};
use sqlparser::ast::{self, BinaryOperator, UnaryOperator};
use sqlparser::tokenizer::Span;

use super::overload::{self, Candidate, Given, Wanted};
use super::{Written, built_in, cast};
use crate::bind::start::{Start, begins_with_empty_array};
use crate::bind::{
    Binder, declared, document, operator, operator_function, quantified, row_subquery, type_of,
};
use crate::catalog_tables::built_in_operands;

/// How a text asks for an operator.
#[derive(Clone, Copy)]
pub(in crate::bind) enum Spelling<'a> {
    Written(&'a BinaryOperator),
    Unary(UnaryOperator),
    /// A construct such as `IN` or `LIKE` stands for the operator with this symbol.
    Implied(&'a str),
}

/// An operator in a text.
#[derive(Clone, Copy)]
pub(in crate::bind) struct Use<'a> {
    pub spelling: Spelling<'a>,
    /// An operand as it is written, which tells the position. It is the right one unless the operator is implied.
    pub operand: &'a ast::Expr,
}

impl<'a> Use<'a> {
    pub fn written(op: &'a BinaryOperator, operand: &'a ast::Expr) -> Use<'a> {
        let spelling = Spelling::Written(op);
        Use { spelling, operand }
    }

    pub fn implied(symbol: &'a str, operand: &'a ast::Expr) -> Use<'a> {
        let spelling = Spelling::Implied(symbol);
        Use { spelling, operand }
    }

    fn symbol(self) -> Result<String> {
        match self.spelling {
            Spelling::Written(op) => operator::symbol(op),
            Spelling::Unary(op) => Ok(op.to_string()),
            Spelling::Implied(symbol) => Ok(symbol.to_owned()),
        }
    }

    fn schema(self) -> Option<String> {
        match self.spelling {
            Spelling::Written(op) => nodedb_sql::operator::schema(op),
            _ => None,
        }
    }
}

/// The user-defined operators that `used` can mean, each with the position of its schema in the search path.
fn visible(binder: &Binder<'_>, used: Use<'_>) -> Result<Vec<(usize, Arc<Routine>)>> {
    let all = binder.context.catalog.indirect_routines();
    if all.is_empty() {
        return Ok(Vec::new());
    }
    budget::spend(all.len());
    let symbol = used.symbol()?;
    let named = all
        .iter()
        .filter(|own| own.kind == RoutineKind::Operator && *own.name == *symbol);
    let (path, state) = (binder.path_of_calls(), &binder.statement.routines);
    let is_stored = path.is_of_definitions() || binder.is_in_resolved_body();
    if let Some(schema) = used.schema() {
        let found = named.filter(|own| own.name.schema() == schema);
        let found = Vec::from_iter(found.map(|own| (1, own.clone())));
        // Nobody has checked the names in a quoted body.
        let is_quoted = state.is_inlining() && !state.is_resolved && !state.is_unchecked;
        if !found.is_empty() && (!is_stored && !state.is_of_row || is_quoted) {
            binder.may_use(&schema)?;
        }
        return Ok(found);
    }
    // The server's own statements have no positions. Nor has `ARRAY[]`, which [`call`] refuses.
    let is_resolved = |at: Span| {
        at == Span::empty() && !begins_with_empty_array(used.operand)
            || nodedb_sql::parse::is_copied(at.start)
    };
    if is_stored || named.clone().next().is_none() || is_resolved(used.operand.start()) {
        return Ok(Vec::new());
    }
    let names = path.resolver(|schema| state.is_of_row || binder.may_use(schema).is_ok());
    let within = |schema: &str| {
        let found = Vec::from_iter(named.clone().filter(|own| own.name.schema() == schema));
        (!found.is_empty()).then_some(found)
    };
    let mut found = Vec::new();
    for (rank, operators) in names.search(Sought::Other, within) {
        found.extend(operators.into_iter().map(|own| (rank, own.clone())));
    }
    Ok(found)
}

/// The built-in operators that compete with those of users. Only those of extensions have another schema than `pg_catalog`.
fn built_in_candidates(
    binder: &Binder<'_>,
    used: Use<'_>,
    given: &Given,
) -> Result<Vec<Candidate>> {
    let (symbol, is_qualified) = (used.symbol()?, used.schema().is_some());
    Ok(listed_candidates(binder, &symbol, is_qualified, given))
}

/// The overloads that PostgreSQL and the installed extensions have for the operator or the aggregate `symbol`.
pub(super) fn listed_candidates(
    binder: &Binder<'_>,
    symbol: &str,
    is_qualified: bool,
    given: &Given,
) -> Vec<Candidate> {
    let rank = binder
        .path_of_calls()
        .resolver(|_| true)
        .rank(Sought::Other, PG_CATALOG);
    let installed = binder.context.catalog.extensions();
    let wanted = |(name, is_array): (&str, bool)| match Polymorphic::named(name) {
        Some(polymorphic) => Some(Wanted::Polymorphic(polymorphic)),
        None if name == "any" => Some(Wanted::Any),
        None if name == "record" => Some(Wanted::Is(RECORD)),
        None if is_array => array_type(type_named(name)?).ok().map(Wanted::Is),
        None => type_named(name).map(Wanted::Is),
    };
    let mut all = Vec::from_iter(built_in(symbol, given).filter(|_| !is_qualified));
    for (extension, operands) in built_in_operands(symbol) {
        let is_there = extension.map_or(!is_qualified, |name| {
            installed.iter().any(|own| own.package.name == name)
        });
        if is_there
            && operands.len() == given.types.len()
            && let Some(wanted) = operands.into_iter().map(wanted).collect()
        {
            all.push(Candidate {
                routine: None,
                rank: 0,
                wanted,
                positions: Vec::new(),
                is_list: false,
            });
        }
    }
    all.iter_mut().for_each(|own| own.rank = rank.unwrap_or(0));
    all
}

fn given(binder: &Binder<'_>, operands: &[&Expr]) -> Given {
    // A field of a document takes the type that is wanted.
    let of = |e: &&Expr| type_of(e).filter(|_| !document::is_field(&binder.statement, e));
    let domain = |e: &&Expr| of(e).and_then(|_| declared::declared_value(binder, e).domain);
    Given {
        types: operands.iter().map(of).collect(),
        domains: operands.iter().map(domain).collect(),
        names: vec![None; operands.len()],
        is_variadic: false,
    }
}

/// The user-defined operator that `used` means for these operands. `None` leaves it to the built-in ones.
pub(in crate::bind) fn find(
    binder: &mut Binder<'_>,
    used: Use<'_>,
    operands: &[&Expr],
) -> Result<Option<Arc<Routine>>> {
    let operators = visible(binder, used)?;
    if operators.is_empty() {
        return Ok(None);
    }
    let given = given(binder, operands);
    let mut all = built_in_candidates(binder, used, &given)?;
    for (rank, own) in &operators {
        all.extend(Candidate::of(own, *rank, &binder.wanted_by(own)?, &given));
    }
    // For an exact match, an operand without a type has that of the other one.
    let other = |at: usize| given.types[at].map_or(given.types.len() - 1 - at, |_| at);
    let is_exact = |own: &&Candidate, has_domains: bool| {
        (0..own.wanted.len()).all(|at| {
            let parameter = own.routine.as_ref().map(|own| &own.parameters[at].declared);
            let domain = parameter.and_then(|own| binder.domain_of(own)?.domain);
            matches!((own.wanted[at], given.types[other(at)]), (Wanted::Is(wanted), Some(of)) if wanted.oid() == of.oid())
                && domain == given.domains[other(at)].filter(|_| has_domains)
        })
    };
    for has_domains in [true, false] {
        let exact = all.iter().filter(|own| is_exact(own, has_domains));
        if let Some(first) = exact.min_by_key(|own| own.rank) {
            return Ok(first.routine.clone());
        }
    }
    let fits =
        |types: &[Option<DataType>]| all.iter().any(|own| own.takes_cast(&given.types, types));
    let types = cast::implicit_types(binder, &given.types, &fits)?;
    match &overload::best(all, types.as_ref().unwrap_or(&given.types))[..] {
        [only] => Ok(only.routine.clone()),
        best if best.iter().all(|own| own.routine.is_none()) => Ok(None),
        _ => {
            let shown = undefined(&used.symbol()?, &given.types);
            let message = shown.message().replace("does not exist", "is not unique");
            Err(Failure::new(SqlState::AmbiguousFunction, message).with_hint(
                "Could not choose a best candidate operator. You might need to add explicit type casts.",
            ))
        }
    }
}

/// Binds `used` if it means a user-defined operator.
pub(in crate::bind) fn bind(
    binder: &mut Binder<'_>,
    used: Use<'_>,
    operands: &[&Expr],
) -> Result<Option<Expr>> {
    let Some(found) = find(binder, used, operands)? else {
        return Ok(None);
    };
    let operands = operands.iter().map(|e| binder.copy(e));
    let operands = operands.collect::<Result<_>>()?;
    call(binder, used, &found, operands).map(Some)
}

/// Calls the function of an operator, and gives the operator its schema in a definition that is being stored.
pub(in crate::bind) fn call(
    binder: &mut Binder<'_>,
    used: Use<'_>,
    found: &Routine,
    operands: Vec<Expr>,
) -> Result<Expr> {
    // Without a position, nothing tells a user's text from a stored one, which must keep its built-in operator (S3).
    if used.schema().is_none() && begins_with_empty_array(used.operand) {
        let failure = Failure::unsupported("ARRAY[] as an operand of a user-defined operator");
        return Err(failure.with_hint("Write the empty array as '{}'."));
    }
    binder.note_called(found.id);
    binder.note_owner(&found.access, &found.name);
    super::inline::check_schema(binder, found)?;
    if let Some(resolver) = binder.definition.resolver_mut()
        && let Some(schema) = resolver.operator_schema(found, used.schema().is_some())
    {
        let site = Site::new(&found.name, operands.len() == 1, used.operand);
        let Some(site) = site.filter(|_| !matches!(used.spelling, Spelling::Implied(_))) else {
            let what = "this use of a user-defined operator in a stored definition";
            let hint = format!("Write it as OPERATOR({schema}.{}).", &*found.name);
            return Err(Failure::unsupported(what).with_hint(hint));
        };
        resolver.edits.operators.insert(site, schema);
    }
    let mut converted = Vec::new();
    for (e, wanted) in operands.into_iter().zip(binder.wanted_by(found)?) {
        converted.push(match wanted {
            Wanted::Is(to) if found.function().is_none() => {
                let e = cast::implicitly(binder, e, to)?;
                binder.coerce(e, to)?
            }
            Wanted::Is(to) => cast::implicitly(binder, e, to)?,
            _ => e,
        });
    }
    function_call(binder, found, converted)
}

/// Calls the function of an operator or a cast. The caller needs the privilege to execute it.
pub(super) fn function_call(
    binder: &mut Binder<'_>,
    of: &Routine,
    values: Vec<Expr>,
) -> Result<Expr> {
    let Some(id) = of.function() else {
        return match operator_function::call(binder, &of.source, &values)? {
            Some(call) => Ok(call),
            None => binder.call(&of.source, values, Span::empty()),
        };
    };
    let broken = || Failure::internal(format!("{} cannot call its function", of.signature()));
    let function = binder.context.catalog.routine(id).ok_or_else(broken)?;
    let given = given(binder, &Vec::from_iter(&values));
    let candidate = Candidate::of(&function, 0, &binder.wanted_by(&function)?, &given);
    binder.note_routine(&ast::ObjectName(Vec::new()), &function)?;
    let written = Written { values, given };
    let chosen = binder.chosen(function, candidate.ok_or_else(broken)?, written)?;
    binder.scalar_call(chosen)
}

/// Binds `left IN (items)`, or `NOT IN` if the symbol is `<>`, if a user-defined operator takes one of the items.
pub(in crate::bind) fn in_list(
    binder: &mut Binder<'_>,
    used: Use<'_>,
    (left, items): (&Expr, &[Expr]),
) -> Result<Option<Expr>> {
    if visible(binder, used)?.is_empty() {
        return Ok(None);
    }
    let found = items.iter().map(|item| find(binder, used, &[left, item]));
    let found = found.collect::<Result<Vec<_>>>()?;
    let op = operator::comparison_named(&used.symbol()?);
    let Some(op) = op.filter(|_| found.iter().any(Option::is_some)) else {
        return Ok(None);
    };
    let mut terms = Vec::new();
    for (item, found) in items.iter().zip(found) {
        let (left, item) = (binder.copy(left)?, binder.copy(item)?);
        terms.push(match found {
            Some(found) => boolean(call(binder, used, &found, vec![left, item])?)?,
            None => binder.compare(op, left, item)?,
        });
    }
    Ok(Some(match op.symbol() {
        "=" => Expr::Or(terms),
        _ => Expr::And(terms),
    }))
}

fn boolean(test: Expr) -> Result<Expr> {
    match test.data_type() {
        DataType::Bool => Ok(test),
        _ => Err(quantified::not_boolean()),
    }
}

/// Binds `IS NOT DISTINCT FROM`, if a user-defined `=` takes its operands.
pub(in crate::bind) fn same(
    binder: &mut Binder<'_>,
    written: &ast::Expr,
    both: [&Expr; 2],
) -> Result<Option<Expr>> {
    if both
        .iter()
        .any(|e| matches!(e, Expr::Unknown(Unknown::Null)))
    {
        return Ok(None);
    }
    let Some(equal) = bind(binder, Use::implied("=", written), &both)? else {
        return Ok(None);
    };
    let mut nulls = Vec::new();
    for e in both {
        let e = binder.copy(e)?;
        nulls.push(match e {
            Expr::Unknown(Unknown::Text(..)) => Expr::bool(false),
            Expr::Unknown(Unknown::Parameter(at)) => {
                let of = binder.statement.parameters.types[at];
                Expr::IsNull(Box::new(Expr::Parameter(
                    at,
                    of.unwrap_or(DataType::Text(None)),
                )))
            }
            e => Expr::IsNull(Box::new(e)),
        });
    }
    Ok(Some(Expr::Case {
        branches: vec![(Expr::Or(nulls.clone()), Expr::And(nulls))],
        otherwise: Box::new(boolean(equal)?),
        data_type: DataType::Bool,
    }))
}

/// Whether `e` is only `ARRAY[]`, with casts. No operator is called for its elements.
fn is_empty_array(mut e: &ast::Expr) -> bool {
    while let ast::Expr::Nested(expr) | ast::Expr::Cast { expr, .. } = e {
        e = expr;
    }
    matches!(e, ast::Expr::Array(array) if array.elem.is_empty())
}

/// Binds `left op ANY (array)` or `ALL` as a subquery over the elements, if a user-defined operator takes them.
pub(in crate::bind) fn over_array(
    binder: &mut Binder<'_>,
    used: Use<'_>,
    (left, array): (&Expr, &Expr),
    is_any: bool,
) -> Result<Option<Expr>> {
    if is_empty_array(used.operand) {
        return Ok(None);
    }
    let element = match type_of(array) {
        Some(DataType::Array(element)) => Expr::Shared(element.into()),
        Some(_) => return Ok(None),
        None => Expr::Unknown(Unknown::Null),
    };
    let Some(found) = find(binder, used, &[left, &element])? else {
        return Ok(None);
    };
    let (left, mut array) = (binder.copy(left)?, binder.copy(array)?);
    if array.is_unknown() {
        let element = match binder.wanted_by(&found)?[1] {
            Wanted::Is(element) => element,
            _ => type_of(&left).unwrap_or(DataType::Text(None)),
        };
        array = binder.coerce(array, array_type(element)?)?;
    }
    let outer = row_subquery::as_outer(binder.copy(&array)?);
    let outer = binder.statement.substitutes.syntax_of(outer);
    let elements = sql!("SELECT pg_catalog.unnest({})", Sql::expression(&outer)).tree()?;
    let ast::Statement::Query(elements) = elements else {
        return Err(Failure::internal("the elements of an array are no query"));
    };
    let elements = binder.inner(&elements)?;
    let test = over_rows(binder, (used, &found), left, elements, is_any)?;
    let null = Expr::Constant(Value::Null, DataType::Bool);
    Ok(Some(Expr::Case {
        branches: vec![(Expr::IsNull(Box::new(array)), null)],
        otherwise: Box::new(test),
        data_type: DataType::Bool,
    }))
}

/// Binds `left op ANY (query)` or `ALL` for a user-defined operator.
pub(in crate::bind) fn over_rows(
    binder: &mut Binder<'_>,
    (used, found): (Use<'_>, &Routine),
    left: Expr,
    query: nodedb_expr::rel::Query,
    is_any: bool,
) -> Result<Expr> {
    let sides = (vec![left], query);
    row_subquery::compare_bound(binder, sides, false, Some(is_any), |binder, l, r| {
        let operands = vec![binder.expr(l)?, binder.expr(r)?];
        call(binder, used, found, operands)
    })
}
