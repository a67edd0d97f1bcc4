//! Stored definitions under `ALTER TYPE`, and under the renaming of a routine.
//!
//! A definition is text, so a label of an enum is a string literal in it. Only binding tells which literals are labels.

use std::sync::Arc;

use nodedb_expr::rel::Scan;
use nodedb_sql::parse;
use nodedb_sql::print::{Edits, Print, Printer};
use nodedb_types::access::Condition;
use nodedb_types::schema::View;
use nodedb_types::{
    Collection, CollectionId, DataType, Failure, RelationName, Result, Value, text,
};
use sqlparser::ast;

use super::expression::string_value;
use super::name::NamedRelation;
use super::resolve::Resolver;
use super::write::trigger;
use super::{Binder, define, domain, policy};
use crate::context::BindContext;

/// Where a stored SQL text is used, such as in a default or a view. Each variant holds the context for binding it.
#[derive(Clone, Copy)]
pub enum Place<'a> {
    /// The default expression of a column or a domain. Holds the type of that column or domain.
    Default(DataType),
    /// An expression over a table's row. For a generated column, the second field is the column's type.
    Row(&'a Arc<Collection>, Option<DataType>),
    Policy(&'a Arc<Collection>, &'a Condition),
    View(&'a View),
    /// The SQL text is the `WHEN` condition of a trigger on this table.
    When(&'a Collection),
    /// The constraint of a domain. Holds the domain's base type.
    Constraint(DataType),
}

/// The enum and row literals in a stored definition, each with its position in the text.
pub(super) type Literals = Vec<(u32, Value)>;

/// Updates the SQL text `definition`, such as a view or a default, after `ALTER TYPE`. Its enum and composite literals
/// are rewritten to fit the altered type. `link` maps an old type to the new one.
///
/// Returns the definition's result types and its new text. In place of the text there is a 0A000 error if a literal
/// that needs rewriting cannot be found in it.
pub fn rebound(
    place: Place<'_>,
    definition: &str,
    link: &dyn Fn(DataType) -> Option<DataType>,
    context: &BindContext<'_>,
) -> Result<(Vec<DataType>, Result<String>)> {
    let print = |binder: &mut Binder<'_>, tree: Tree<'_>| relabeled(binder, &tree, link);
    bind_and_print(
        place,
        definition,
        Resolver::qualifying(None),
        &print,
        context,
    )
}

/// Returns the SQL text `definition` with the name `to` in its calls of the routine `id`.
pub fn with_renamed_routine(
    place: Place<'_>,
    definition: &str,
    (id, to): (CollectionId, &RelationName),
    context: &BindContext<'_>,
) -> Result<String> {
    let print = |binder: &mut Binder<'_>, tree: Tree<'_>| {
        let resolver = binder
            .definition
            .take_resolver()
            .filter(|own| own.has_followed());
        Ok(resolver.map_or_else(|| definition.to_owned(), |own| own.edits.text(&tree)))
    };
    bind_and_print(
        place,
        definition,
        Resolver::renaming_routine(id, to),
        &print,
        context,
    )?
    .1
}

/// The syntax tree of a definition.
enum Tree<'t> {
    Query(&'t ast::Query),
    Expression(&'t ast::Expr),
}

impl Print for Tree<'_> {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            Tree::Query(query) => query.print(out),
            Tree::Expression(e) => e.print(out),
        }
    }
}

/// Binds a stored definition with `resolver`. Returns its result types, and the text that `print` gives it afterwards.
fn bind_and_print(
    place: Place<'_>,
    definition: &str,
    resolver: Box<Resolver>,
    print: &dyn Fn(&mut Binder<'_>, Tree<'_>) -> Result<String>,
    context: &BindContext<'_>,
) -> Result<(Vec<DataType>, Result<String>)> {
    let context = BindContext {
        text: definition,
        ..context.clone()
    };
    let mut binder = Binder::new(&context, &[]);
    binder.source.path = Arc::default();
    binder.definition.begin().is_view = true;
    let scan = scan_for(&mut binder, place)?;
    binder.definition.begin().resolver = Some(resolver);
    if let Place::View(view) = place {
        let query = parse::query(definition)?;
        binder.source.policy_reads = Some(view.reads.clone());
        let columns = binder.query(&query)?.columns;
        let types = columns.iter().map(|(_, column)| column.data_type).collect();
        return Ok((types, print(&mut binder, Tree::Query(&query))));
    }
    let written = parse::expression(definition)?;
    let own = bind_expression(&mut binder, place, scan, &written)?;
    Ok((vec![own], print(&mut binder, Tree::Expression(&written))))
}

/// Binds the table whose columns an expression at `place` may name, if it has one.
pub(super) fn scan_for(
    binder: &mut Binder<'_>,
    place: Place<'_>,
) -> Result<Option<(Scan, NamedRelation)>> {
    match place {
        Place::Row(table, _) | Place::Policy(table, _) => define::scan_of(binder, table).map(Some),
        _ => Ok(None),
    }
}

/// Binds a stored expression, whose text is that of the binder's context, and returns its type.
pub(super) fn bind_expression(
    binder: &mut Binder<'_>,
    place: Place<'_>,
    scan: Option<(Scan, NamedRelation)>,
    written: &ast::Expr,
) -> Result<DataType> {
    let definition = binder.context.text;
    let (bound, to) = match (place, scan) {
        (Place::Row(table, to), Some((_, relation))) => {
            (define::over_tree(binder, table, &relation, written)?, to)
        }
        (Place::Policy(table, condition), Some((scan, _))) => {
            binder.source.policy_reads = Some(condition.reads.clone());
            (
                policy::new_policy(binder, table, &scan.columns, written)?,
                None,
            )
        }
        (Place::Default(to), _) => (define::stored_default(binder, definition)?, Some(to)),
        (Place::When(table), _) => {
            let (_, scope) = trigger::versions(binder, table)?;
            binder.levels.scopes.push(scope);
            (binder.expr(written)?, Some(DataType::Bool))
        }
        (Place::Constraint(of), _) => {
            let id = binder.column_id();
            (domain::condition(binder, definition, id, of)?, None)
        }
        _ => return Err(Failure::internal("a definition without its table")),
    };
    let own = to.unwrap_or(bound.data_type());
    binder.coerce(bound, own)?;
    Ok(own)
}

/// Returns a string literal with another text. One that has a type, such as `date '…'`, keeps it.
pub(super) fn with_string(literal: &ast::Expr, text: &str) -> ast::Expr {
    let value = ast::Value::SingleQuotedString(text.to_owned()).with_empty_span();
    match literal {
        ast::Expr::TypedString(typed) => ast::Expr::TypedString(ast::TypedString {
            value,
            ..typed.clone()
        }),
        _ => ast::Expr::Value(value),
    }
}

/// Records an enum or row literal in the definition being resolved. `position` is its position in the text, or 0 if
/// unknown.
pub(super) fn note_literal(binder: &mut Binder<'_>, position: u32, value: &Value, of: DataType) {
    if binder.definition.is_resolving() && of.needs_definition() {
        binder
            .statement
            .rows
            .literals
            .push((position, value.clone()));
    }
}

/// The position of the only string literal with this text that was not noted. A literal in `ROW(…)` or in a branch
/// of `UNION` is text at first, and has no position any more when it gets its type.
fn only_unnoted(binder: &Binder<'_>, tree: &impl Print, text: &str) -> Option<u32> {
    let mut found = Vec::new();
    Edits::default().text_with(tree, &mut |part| {
        if let ast::Expr::Value(literal) = part
            && string_value(&literal.value).is_ok_and(|own| own == text)
        {
            found.extend(binder.position(literal.span));
        }
        None
    });
    found.retain(|at| {
        binder
            .statement
            .rows
            .literals
            .iter()
            .all(|(noted, _)| noted != at)
    });
    found.first().copied().filter(|_| found.len() == 1)
}

fn relabeled(
    binder: &Binder<'_>,
    tree: &impl Print,
    link: &dyn Fn(DataType) -> Option<DataType>,
) -> Result<String> {
    let mut changed = Vec::new();
    for (position, value) in &binder.statement.rows.literals {
        let Some((old, new)) = value
            .data_type_hint()
            .and_then(|old| Some((old, link(old)?)))
        else {
            continue;
        };
        let row = nodedb_types::row::encode(std::slice::from_ref(value), &[old])?;
        let same = nodedb_types::row::RowView::new(&row)?
            .column(0, &new)?
            .to_owned();
        let (mut before, mut after) = (String::new(), String::new());
        text::format(value, &mut before);
        text::format(&same, &mut after);
        if before != after {
            let position = match *position {
                0 => only_unnoted(binder, tree, &before).unwrap_or(0),
                known => known,
            };
            changed.push((position, after));
        }
    }
    let mut written = Vec::new();
    let text = Edits::default().text_with(tree, &mut |part| {
        let literal = match part {
            ast::Expr::Value(literal) => literal,
            ast::Expr::TypedString(typed) => &typed.value,
            _ => return None,
        };
        let position = binder
            .position(literal.span)
            .filter(|_| string_value(&literal.value).is_ok())?;
        let (_, new) = changed.iter().find(|(at, _)| *at == position)?;
        written.push(position);
        Some(with_string(part, new))
    });
    if !changed
        .iter()
        .all(|(position, _)| written.contains(position))
    {
        Err(
            Failure::unsupported("this change of a value that is used in a stored definition")
                .with_detail(format!("The definition is {}.", binder.context.text))
                .with_hint("Cast the value to its type in that definition."),
        )
    } else if changed.is_empty() {
        Ok(binder.context.text.to_owned())
    } else {
        Ok(text)
    }
}
