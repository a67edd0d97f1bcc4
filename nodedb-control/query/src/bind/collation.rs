//! Finds the collation of an expression, and applies it where text is ordered. See [`nodedb_expr::collation`].
//!
//! The rules are those of PostgreSQL (section 24.2 of its documentation). A `COLLATE` clause is explicit, and the collation
//! of a column is implicit. A text that is computed from texts gets theirs. An explicit collation wins over an implicit
//! one, and that over the default.
//!
//! A nondeterministic collation also applies where text is tested for equality ([`equate`]). What cannot follow it is
//! refused ([`refuse_nondeterministic`]). A collation also says which letters there are, and their cases ([`letters_of`]).

use std::collections::{BTreeSet, HashMap};

use nodedb_expr::case::Case;
use nodedb_expr::collation::{
    DEFAULT, checked_collation, is_by_code_point, is_collatable, is_nondeterministic,
};
use nodedb_expr::expr::{ColumnId, Expr, Unknown};
use nodedb_expr::function::collation::{
    BYTE_KEY, CASE_MAPPINGS, COLLATE, COLLATED_ILIKE, EQUALITY_KEY, KEY, ROW_KEY, TEXT_OF_KEY,
    byte_key_type, regex_director,
};
use nodedb_expr::function::record::COMPOSITE_KEY;
use nodedb_expr::rel::{Rel, SortKey};
use nodedb_types::datatype::table::pseudo::RECORD;
use nodedb_types::datatype::table::string::{CHAR, NAME};
use nodedb_types::{DataType, Failure, Result, SqlState, Value};
use sqlparser::ast;
use sqlparser::tokenizer::Span;

use super::record::{accessed_field, call};
use super::state::Statement;
use super::{Binder, type_of};

/// A non-default collation that the binder has derived for an expression. This type cannot represent the default collation.
/// A collation that a user has created is identified by its order, a slash and its name.
#[derive(Clone, PartialEq, Debug)]
pub(super) enum Collation {
    Implicit(String),
    /// The expression combines parts with different implicit collations.
    Indeterminate,
    Explicit(String),
    /// The expression combines parts with different explicit collations.
    Conflict,
}

/// The collations in a statement that are not the default.
#[derive(Default)]
pub(super) struct Collations {
    of_columns: HashMap<ColumnId, Collation>,
    /// The collations of the parameters that stand for a routine's variables, by position.
    of_parameters: HashMap<usize, Collation>,
    /// The [`identity`] of each collation that a field of a row type names.
    of_fields: HashMap<String, String>,
    /// The OIDs of the composite types that are equal by their keys. See [`super::composite_key`].
    pub keyed_types: BTreeSet<u32>,
    /// Whether the statement has any. Most statements have none, and skip the derivation.
    pub are_used: bool,
    /// Whether a clause such as `COLLATE "C"` was discarded, because nothing before it had another order.
    has_discarded_clause: bool,
    /// Whether such a clause has a collation whose letters are those of ASCII.
    has_discarded_letters: bool,
}

impl Collations {
    /// Whether a parameter has a collation.
    pub fn has_parameters(&self) -> bool {
        !self.of_parameters.is_empty()
    }

    /// Whether a discarded `COLLATE` clause may have to override a collation that appeared after it.
    pub fn lacks_clause(&self) -> bool {
        self.are_used && self.has_discarded_clause
    }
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

/// If an expression computes a collation key, the sortable form of a string, returns the type of that string.
pub(super) fn keyed_type(e: &Expr) -> Option<DataType> {
    match e {
        Expr::Call {
            function,
            arguments,
            ..
        } if function.name == KEY.name => Some(arguments[0].data_type()),
        _ => None,
    }
}

/// Builds an expression that converts the collation key `key` back to the original string, of the type `of`.
pub(super) fn text_of_key(key: Expr, of: DataType) -> Expr {
    let plain = of.map_element(|_| DataType::Text(None));
    let text = call(&TEXT_OF_KEY, vec![key], plain);
    match of {
        same if same == plain => text,
        to => Expr::Cast {
            operand: Box::new(text),
            to,
            explicit: false,
        },
    }
}

/// The built-in collation that stands behind `name`, if a user has created that name.
pub(super) fn order_of(binder: &Binder<'_>, name: &str) -> Option<String> {
    let mut all = binder.context.catalog.collations().into_iter();
    all.find(|own| own.is_stored_as(name))
        .map(|own| own.order.clone())
}

/// The text by which a [`Collation`] identifies the collation `name`.
fn identity(binder: &Binder<'_>, name: &str) -> String {
    order_of(binder, name).map_or_else(|| name.to_owned(), |order| [&*order, name].join("/"))
}

/// Splits an [`identity`] into the order and the name.
fn parts(identity: &str) -> (&str, &str) {
    identity.split_once('/').unwrap_or((identity, identity))
}

/// Binds the expression `e COLLATE name`.
pub(super) fn collate(
    binder: &mut Binder<'_>,
    e: &ast::Expr,
    name: &ast::ObjectName,
) -> Result<Expr> {
    let bound = binder.typed(e)?;
    let of = bound.data_type();
    let name = super::resolve::collation_name(binder, name)?;
    let created = |name: &str| order_of(binder, name);
    let name = checked_collation(name, of, created)?.unwrap_or(DEFAULT.to_owned());
    let name = identity(binder, &name);
    if is_by_code_point(parts(&name).0) && !binder.statement.rows.collations.are_used {
        let all = &mut binder.statement.rows.collations;
        all.has_discarded_clause = true;
        all.has_discarded_letters |= Case::of(parts(&name).0) == Case::Ascii;
        return Ok(bound);
    }
    binder.statement.rows.collations.are_used = true;
    Ok(with_name(&COLLATE, bound, &name, of))
}

/// Overrides the collation of a text, if it has one, so that it sorts by its bytes.
pub(super) fn by_code_point(statement: &Statement, e: Expr) -> Expr {
    let of = e.data_type();
    match common(statement, [&e]) {
        Some(_) => with_name(&COLLATE, e, "ucs_basic", of),
        None => e,
    }
}

/// Gives an expression the collation `name` as an implicit one.
pub(super) fn with_implicit(binder: &mut Binder<'_>, e: Expr, name: &str) -> Expr {
    binder.statement.rows.collations.are_used = true;
    implicit(e, &identity(binder, name))
}

/// Binds `COLLATION FOR (e)`: the quoted name of the expression's collation, or NULL if it has none.
pub(super) fn name_of(binder: &mut Binder<'_>, e: &ast::Expr) -> Result<Expr> {
    // Otherwise a clause that changes no order is discarded.
    binder.statement.rows.collations.are_used = true;
    let bound = binder.expr(e)?;
    let name = match (type_of(&bound), collation_of(&binder.statement, &bound)) {
        (Some(of), _) if !is_collatable(of.element_or_self()) => {
            let message = format!("collations are not supported by type {}", of.plain_name());
            return Err(Failure::new(SqlState::DatatypeMismatch, message));
        }
        (None, _) | (_, Some(Collation::Indeterminate | Collation::Conflict)) => None,
        (_, Some(Collation::Implicit(name) | Collation::Explicit(name))) => Some(name),
        (_, None) => Some(DEFAULT.to_owned()),
    };
    let (created, snapshot) = (
        binder.context.catalog.collations(),
        binder.context.snapshot(),
    );
    let name =
        name.map(|name| nodedb_expr::collation::shown(parts(&name).1, &created, &snapshot.names()));
    Ok(Expr::Constant(name.into(), DataType::Text(None)))
}

/// Notes the collation that a column of a table was declared with.
pub(super) fn declare(binder: &mut Binder<'_>, id: ColumnId, name: Option<&String>) {
    if let Some(name) = name {
        let name = identity(binder, name);
        let statement = &mut binder.statement;
        statement.rows.collations.are_used = true;
        statement
            .rows
            .collations
            .of_columns
            .insert(id, Collation::Implicit(name));
    }
}

/// Notes the collation of the variable that the parameter at `index` stands for.
pub(super) fn declare_parameter(binder: &mut Binder<'_>, index: usize, name: Option<&String>) {
    if let Some(name) = name.map(|name| identity(binder, name)) {
        let all = &mut binder.statement.rows.collations;
        all.are_used = true;
        all.of_parameters.insert(index, Collation::Implicit(name));
    }
}

/// Notes the collations of the fields of a row type, or of an array of rows.
pub(super) fn declare_fields(binder: &mut Binder<'_>, of: DataType) {
    let (DataType::Record(row), true) = (of.element_or_self(), of.has_collated_field()) else {
        return;
    };
    binder.statement.rows.collations.are_used = true;
    for field in row.fields().unwrap_or_default().iter() {
        if let Some(name) = &field.collation {
            let found = identity(binder, name);
            binder
                .statement
                .rows
                .collations
                .of_fields
                .insert(name.clone(), found);
        } else if field.data_type.has_collated_field() {
            binder.pin_type(field.data_type);
        }
    }
}

/// Returns the name of the collation that expressions have in common, if there is one other than the default.
pub(super) fn common_name<'e>(
    statement: &Statement,
    all: impl IntoIterator<Item = &'e Expr>,
) -> Option<String> {
    match common(statement, all)? {
        Collation::Implicit(name) | Collation::Explicit(name) if name != DEFAULT => {
            Some(parts(&name).1.to_owned())
        }
        _ => None,
    }
}

/// Gives the inlined body of a function the collation of a call with `arguments`.
pub(super) fn as_call(statement: &Statement, body: Expr, arguments: &[Expr]) -> Expr {
    let (of, wanted) = (body.data_type(), common(statement, arguments));
    if !is_collatable(of.element_or_self()) || common(statement, [&body]) == wanted {
        return body;
    }
    match wanted {
        Some(Collation::Explicit(name)) => with_name(&COLLATE, body, &name, of),
        Some(Collation::Implicit(name)) => implicit(body, &name),
        _ => implicit(body, DEFAULT),
    }
}

/// Marks an expression with the implicit collation that has this [`identity`].
fn implicit(e: Expr, identity: &str) -> Expr {
    let (of, name) = (
        e.data_type(),
        Expr::Constant(identity.into(), DataType::Text(None)),
    );
    call(&COLLATE, vec![e, name, Expr::bool(true)], of)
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
        .of_columns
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

/// Returns the item of a query's select list that computes the column `id`, if it has an explicit collation.
pub(super) fn explicit_item(
    statement: &Statement,
    rel: &nodedb_expr::rel::Rel,
    id: ColumnId,
) -> Option<Expr> {
    match rel {
        nodedb_expr::rel::Rel::Project { expressions, .. }
            if statement.rows.collations.are_used =>
        {
            let (_, item) = expressions.iter().find(|(own, _)| *own == id)?;
            matches!(collation_of(statement, item)?, Collation::Explicit(_)).then(|| item.clone())
        }
        _ => None,
    }
}

pub(super) fn common<'e>(
    statement: &Statement,
    all: impl IntoIterator<Item = &'e Expr>,
) -> Option<Collation> {
    let all = all
        .into_iter()
        .take_while(|_| statement.rows.collations.are_used);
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
            if function.name == KEY.name {
                collation_of(statement, &arguments[0])
            } else if arguments.len() > 2 {
                (name != DEFAULT).then(|| Collation::Implicit(name.clone()))
            } else {
                Some(Collation::Explicit(name.clone()))
            }
        }
        Expr::Call {
            function,
            arguments,
            ..
        } if function.name == TEXT_OF_KEY.name => match &arguments[0] {
            Expr::Column { id, .. } => statement.rows.collations.of_columns.get(id).cloned(),
            computed => common(statement, computed.children()),
        },
        _ if !is_collatable(e.data_type().element_or_self()) => None,
        Expr::Column { id, .. } => statement.rows.collations.of_columns.get(id).cloned(),
        Expr::Parameter(index, _) => statement.rows.collations.of_parameters.get(index).cloned(),
        _ if let Some(field) = accessed_field(e) => {
            let found = statement.rows.collations.of_fields.get(&field.collation?);
            found.cloned().map(Collation::Implicit)
        }
        Expr::Subquery(query) => statement
            .rows
            .collations
            .of_columns
            .get(&query.columns.first()?.0)
            .cloned(),
        _ => common(statement, e.children()),
    }
}

/// The order of a collation. Fails if the parts of an expression disagree on it.
fn determined(found: Collation) -> Result<String> {
    match found {
        Collation::Implicit(name) | Collation::Explicit(name) => Ok(parts(&name).0.to_owned()),
        Collation::Indeterminate => {
            let message = "could not determine which collation to use for string comparison";
            Err(Failure::new(SqlState::IndeterminateCollation, message)
                .with_hint("Use a COLLATE clause to choose one."))
        }
        Collation::Conflict => Err(Failure::new(
            SqlState::CollationMismatch,
            "collation mismatch between explicit collations",
        )),
    }
}

/// Replaces the text operands of `min`, `greatest` and their like with their collation keys, and returns true. Returns
/// false and changes nothing for other types, or if the collation orders by code point.
pub(super) fn apply(statement: &Statement, operands: &mut [Expr]) -> Result<bool> {
    if operands.iter().all(|e| e.data_type() == CHAR) {
        key_bytes(operands);
        return Ok(true);
    }
    let order = common(statement, &*operands).map(determined).transpose()?;
    let Some(order) = order.filter(|own| !is_by_code_point(own)) else {
        return Ok(false);
    };
    for e in operands {
        if !e.data_type().element_or_self().is_string() {
            let of = e.data_type().plain_name();
            return Err(Failure::unsupported(format!(
                "ordering type {of} by collation \"{order}\""
            )));
        }
        let returns = e.data_type().map_element(|_| DataType::Bytea);
        *e = with_name(
            &KEY,
            std::mem::replace(e, Expr::bool(true)),
            &order,
            returns,
        );
    }
    Ok(true)
}

/// Works like [`apply`] for the operands of a comparison or a sort, where strings that are equal must tie.
pub(super) fn order(statement: &Statement, operands: &mut [Expr]) -> Result<bool> {
    let has_bytes = operands
        .iter()
        .all(|e| byte_key_type(e.data_type()).is_some());
    let is_keyed = key_rows(statement, operands, |order| !is_by_code_point(order))?;
    if has_bytes {
        key_bytes(operands);
    }
    Ok(is_keyed || has_bytes || equate(statement, operands)? || apply(statement, operands)?)
}

/// Replaces operands that are or contain a `"char"` with their sort keys.
fn key_bytes(operands: &mut [Expr]) {
    for e in operands {
        let returns = byte_key_type(e.data_type()).unwrap_or(e.data_type());
        *e = call(
            &BYTE_KEY,
            vec![std::mem::replace(e, Expr::bool(true))],
            returns,
        );
    }
}

/// A field with a collation: its position in each level of nested rows, the name of the collation, and its order.
type CollatedField = (Vec<usize>, String, String);

/// Lists the fields of an expression's rows whose collations have an order that `matters`.
fn collated_fields(
    statement: &Statement,
    e: &Expr,
    matters: fn(&str) -> bool,
) -> Vec<CollatedField> {
    let of = match e {
        _ if !statement.rows.collations.are_used => return Vec::new(),
        Expr::Cast { operand, to, .. } if to.element_or_self() == RECORD => operand.data_type(),
        other => other.data_type(),
    };
    let (mut found, mut pending) = (Vec::new(), vec![(Vec::new(), of)]);
    while let Some((path, of)) = pending.pop() {
        nodedb_types::budget::tick();
        let (DataType::Record(row), true) = (of.element_or_self(), of.has_collated_field()) else {
            continue;
        };
        for (at, field) in row.fields().unwrap_or_default().iter().enumerate() {
            let path = [&path[..], &[at]].concat();
            let known = field
                .collation
                .as_ref()
                .and_then(|name| statement.rows.collations.of_fields.get_key_value(name));
            match known.map(|(name, identity)| (name, parts(identity).0)) {
                Some((name, order)) if matters(order) => {
                    found.push((path, name.clone(), order.to_owned()))
                }
                _ => pending.push((path, field.data_type)),
            }
        }
    }
    found
}

/// Replaces rows, or arrays of rows, with rows that have keys in place of their texts, and returns true. Returns false
/// if no field has a collation whose order `matters`. Fails with 42P22 if the operands differ in these collations.
fn key_rows(
    statement: &Statement,
    operands: &mut [Expr],
    matters: fn(&str) -> bool,
) -> Result<bool> {
    let mut each = operands
        .iter()
        .map(|e| collated_fields(statement, e, matters));
    let fields = each.next().unwrap_or_default();
    if each.any(|other| other != fields) {
        determined(Collation::Indeterminate)?;
    }
    let text = |text: &str| Expr::Constant(text.into(), DataType::Text(None));
    for e in operands.iter_mut().filter(|_| !fields.is_empty()) {
        let returns = e.data_type().map_element(|_| RECORD);
        let mut arguments = vec![std::mem::replace(e, Expr::bool(true))];
        arguments.extend(
            fields
                .iter()
                .flat_map(|(_, name, order)| [text(name), text(order)]),
        );
        *e = call(&ROW_KEY, arguments, returns);
    }
    Ok(!fields.is_empty())
}

/// The order of the expressions' common collation, if that is nondeterministic.
pub(super) fn nondeterministic_order(
    statement: &Statement,
    all: &[Expr],
) -> Result<Option<String>> {
    let has_one = |e: &Expr| {
        e.any(|part| matches!(collation_of(statement, part), Some(Collation::Implicit(own) | Collation::Explicit(own)) if is_nondeterministic(parts(&own).0)))
    };
    match common(statement, all) {
        // Deterministic collations agree on what is equal.
        Some(Collation::Indeterminate | Collation::Conflict) if !all.iter().any(has_one) => {
            Ok(None)
        }
        found => Ok(found
            .map(determined)
            .transpose()?
            .filter(|own| is_nondeterministic(own))),
    }
}

/// Replaces the operands of an equality with their equality keys if their collation is nondeterministic, and returns true.
/// Returns false and changes nothing otherwise.
pub(super) fn equate(statement: &Statement, operands: &mut [Expr]) -> Result<bool> {
    let Some(order) = nondeterministic_order(statement, operands)? else {
        return key_rows(statement, operands, is_nondeterministic);
    };
    for e in operands {
        if !e.data_type().element_or_self().is_string() {
            return Err(Failure::unsupported(format!(
                "a nondeterministic collation for type {}",
                e.data_type().plain_name()
            )));
        }
        *e = key_under(std::mem::replace(e, Expr::bool(true)), &order);
    }
    Ok(true)
}

/// Whether an expression, or a field of its rows, has a nondeterministic collation.
fn has_equality_key(statement: &Statement, e: &Expr) -> Result<bool> {
    Ok(
        nondeterministic_order(statement, std::slice::from_ref(e))?.is_some()
            || !collated_fields(statement, e, is_nondeterministic).is_empty(),
    )
}

/// Returns the equality key of an expression if its collation is nondeterministic.
pub(super) fn equality_key(statement: &Statement, e: &Expr) -> Result<Option<Expr>> {
    if !has_equality_key(statement, e)? {
        return Ok(None);
    }
    let mut key = e.clone();
    equate(statement, std::slice::from_mut(&mut key))?;
    Ok(Some(key))
}

/// Builds the key by which a text compares under the collation `order`.
pub(super) fn key_under(e: Expr, order: &str) -> Expr {
    let function = if is_nondeterministic(order) {
        &EQUALITY_KEY
    } else {
        &KEY
    };
    // An index has the key of the text without the clause.
    let text = match e {
        Expr::Call {
            function,
            mut arguments,
            ..
        } if function.name == COLLATE.name => arguments.swap_remove(0),
        other => other,
    };
    let returns = text.data_type().map_element(|_| DataType::Bytea);
    with_name(function, text, order, returns)
}

/// Returns the operand of an equality key, or else the expression itself.
pub(super) fn without_key(e: &Expr) -> &Expr {
    match e {
        Expr::Call {
            function,
            arguments,
            ..
        } if [EQUALITY_KEY.name, COMPOSITE_KEY.name, COLLATE.name].contains(&function.name) => {
            &arguments[0]
        }
        other => other,
    }
}

/// Builds `operand IN (items)`.
pub(super) fn in_list(statement: &Statement, operand: Expr, mut items: Vec<Expr>) -> Result<Expr> {
    items.push(operand);
    equate(statement, &mut items)?;
    let operand = items.pop().unwrap_or(Expr::bool(true));
    Ok(Expr::InList(Box::new(operand), items))
}

/// Fails with 0A000 if one of the expressions has a nondeterministic collation. `what` cannot follow such a collation.
pub(super) fn refuse_nondeterministic(
    statement: &Statement,
    what: &str,
    all: &[Expr],
) -> Result<()> {
    for e in all {
        if has_equality_key(statement, e)? {
            let message = format!("nondeterministic collations are not supported for {what}");
            return Err(Failure::new(SqlState::FeatureNotSupported, message)
                .with_hint("Use COLLATE to choose a deterministic collation."));
        }
    }
    Ok(())
}

/// Fails with 0A000 if a function that searches in a text is called under a nondeterministic collation.
pub(super) fn check_call(statement: &Statement, name: &str, arguments: &[Expr]) -> Result<()> {
    if !statement.rows.collations.are_used {
        return Ok(());
    }
    let what = match name {
        "~~" => "LIKE",
        "~~*" => "ILIKE",
        "~" | "~*" => "regular expressions",
        _ if name.starts_with("regexp_") => "regular expressions",
        "strpos" | "replace" | "split_part" | "starts_with" | "^@" | "string_to_array" => {
            "substring searches"
        }
        _ => return Ok(()),
    };
    match nondeterministic_order(statement, arguments)? {
        Some(_) => refuse_nondeterministic(statement, what, arguments),
        None => Ok(()),
    }
}

/// Whether the result of a call depends on which letters there are, or on their cases.
fn depends_on_letters(name: &str, arguments: &[Expr]) -> bool {
    let is_text = |at: usize| {
        let of = arguments.get(at).map(type_of);
        of.is_some_and(|of| of.is_none_or(is_collatable))
    };
    match (name, arguments) {
        ("lower" | "upper" | "initcap" | "~~*" | "~*", _) => is_text(0),
        // A pattern without classes and options stays as it is, so that an index can look up its prefix.
        (
            "~",
            [
                _,
                Expr::Constant(Value::Text(pattern), _) | Expr::Unknown(Unknown::Text(pattern, _)),
            ],
        ) => {
            let mut escaped = pattern.split('\\').skip(1);
            let has_class = escaped.any(|rest| rest.starts_with(char::is_alphabetic));
            is_text(0) && (has_class || pattern.contains("[:") || pattern.contains("(?"))
        }
        ("~" | "substring", _) => is_text(0) && is_text(1),
        _ => name.starts_with("regexp_") && is_text(1),
    }
}

/// Whether a text is computed from a `name`, whose collation is `C`.
fn is_of_names(e: &Expr) -> bool {
    type_of(e).is_some_and(|of| of == NAME || of.is_string() && e.children().any(is_of_names))
}

/// Returns the order of a call's collation, if its letters matter to the call and are not those of the default.
pub(super) fn letters_of(
    statement: &mut Statement,
    name: &str,
    arguments: &[Expr],
) -> Result<Option<String>> {
    if !depends_on_letters(name, arguments) {
        return Ok(None);
    }
    // The statement is then bound again, with all its clauses.
    let all = &mut statement.rows.collations;
    all.are_used |= all.has_discarded_letters;
    let typed = arguments.iter().filter(|e| !e.is_unknown());
    let order = common(statement, typed).map(determined).transpose()?;
    let order = order.or_else(|| arguments.iter().any(is_of_names).then(|| "C".to_owned()));
    Ok(order.filter(|own| Case::of(own) != Case::Simple))
}

/// Makes a call use the letters of the collation `order`. Returns the call that replaces it. For a regular expression it
/// changes the pattern instead, and returns `None`.
pub(super) fn with_letters(
    binder: &mut Binder<'_>,
    name: &str,
    arguments: &mut Vec<Expr>,
    order: &str,
) -> Result<Option<Expr>> {
    let text = |text: &str| Expr::Constant(text.into(), DataType::Text(None));
    let (function, returns) = match CASE_MAPPINGS.iter().find(|own| own.name == name) {
        Some(function) => (function, DataType::Text(None)),
        None if name == COLLATED_ILIKE.name => {
            arguments.resize(3, text("\\"));
            (&COLLATED_ILIKE, DataType::Bool)
        }
        // This `substring` takes positions.
        None if !arguments[1].data_type().is_string() => return Ok(None),
        None => {
            let pattern = std::mem::replace(&mut arguments[1], Expr::bool(true));
            let both = vec![text(regex_director(Case::of(order))), pattern];
            arguments[1] = binder.call("||", both, Span::empty())?;
            return Ok(None);
        }
    };
    arguments.push(text(order));
    Ok(Some(call(function, std::mem::take(arguments), returns)))
}

/// Keeps one of the rows that are equal in the columns `on`, if one of these has a nondeterministic collation. `order`
/// decides which. Returns the relation as the inner `Err` otherwise.
pub(super) fn distinct(
    binder: &mut Binder<'_>,
    rel: Rel,
    on: &[Expr],
    order: &[SortKey],
) -> Result<std::result::Result<Rel, Rel>> {
    let keys = on.iter().map(|e| equality_key(&binder.statement, e));
    let keys = keys.collect::<Result<Vec<_>>>()?;
    if keys.iter().all(Option::is_none) {
        return Ok(Err(rel));
    }
    let columns = rel.columns().into_iter();
    let mut expressions = Vec::from_iter(columns.map(|(id, of)| (id, Expr::column(id, of))));
    let mut on = on.to_vec();
    for (e, key) in on.iter_mut().zip(keys) {
        if let Some(key) = key {
            let id = binder.column_id();
            *e = Expr::column(id, key.data_type());
            expressions.push((id, key));
        }
    }
    let (input, mut order) = (Box::new(rel), order.to_vec());
    collate_keys(&binder.statement, &mut order)?;
    Ok(Ok(Rel::Distinct {
        input: Box::new(Rel::Project { input, expressions }),
        on: Some(on),
        order,
    }))
}

/// Removes the `COLLATE` clause around an expression whose column has inherited it. The value stays the same.
pub(super) fn remove_clause(e: &mut Expr) {
    if let Expr::Call {
        function,
        arguments,
        ..
    } = e
        && function.name == COLLATE.name
    {
        *e = arguments.swap_remove(0);
    }
}

/// Makes sort keys follow the collations of their expressions.
pub(super) fn collate_keys<'k>(
    statement: &Statement,
    keys: impl IntoIterator<Item = &'k mut SortKey>,
) -> Result<()> {
    let mut keys = keys.into_iter();
    keys.try_for_each(|key| order(statement, std::slice::from_mut(&mut key.expr)).map(drop))
}
