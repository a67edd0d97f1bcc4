//! Paths as values, and the path mode across several edge patterns.
//!
//! A path variable is a relation with the columns of [`PATH_FUNCTIONS`], and `path_length(p)` means `p.path_length`. An
//! array over a path is the concatenation of its single elements and of the arrays that its walks give.

use nodedb_expr::coercion::{is_integer, plain};
use nodedb_expr::expr::Expr;
use nodedb_expr::function::array::{MADE, TEXTS};
use nodedb_expr::function::path::{ALL_DIFFERENT, ELEMENT_ID};
use nodedb_expr::type_name::array_type;
use nodedb_sql::graph_table::{PathMode, Selector};
use nodedb_types::value::{Array, Element};
use nodedb_types::{DataType, Result, Value};
use sqlparser::ast::{self, Spanned};
use sqlparser::tokenizer::Span;

use super::pattern::{Branch, Path};
use super::{Match, Parts, walk};
use crate::bind::Binder;
use crate::bind::name::fold_case;
use crate::bind::property_graph::ElementRows;
use crate::bind::record::call;

const PATH_FUNCTIONS: [&str; 4] = ["path_length", "vertices", "edges", "path_cost"];

const TEXT: DataType = DataType::Text(None);

/// What an array has for each element of a path.
#[derive(Clone, Copy)]
enum Item {
    /// Bytes that are unique in the graph.
    Id,
    /// Its key, in this type.
    Key(DataType),
}

impl Item {
    fn data_type(self) -> DataType {
        match self {
            Item::Id => DataType::Bytea,
            Item::Key(data_type) => data_type,
        }
    }
}

/// Binds a call of a path function such as `path_length(p)`. Returns `None` for any other call.
pub(in crate::bind) fn bind_call(
    binder: &mut Binder<'_>,
    call: &ast::Function,
) -> Result<Option<Expr>> {
    let is_called = |name: &&str| matches!(&call.name.0[..], [part] if part.as_ident().is_some_and(|own| own.value.eq_ignore_ascii_case(name)));
    let is_plain = call.over.is_none() && call.filter.is_none() && call.within_group.is_empty();
    let Some(name) = PATH_FUNCTIONS
        .into_iter()
        .find(is_called)
        .filter(|_| is_plain)
    else {
        return Ok(None);
    };
    let arguments = binder.plain_arguments(call).unwrap_or_default();
    let [ast::Expr::Identifier(path)] = arguments[..] else {
        return Ok(None);
    };
    let relation = binder.relation_in_scope(None, &fold_case(path));
    // The columns of a pattern's variables are all hidden from names without a relation.
    let is_path = relation.is_some_and(|r| {
        r.columns
            .iter()
            .any(|c| c.name == name && r.merged.contains(&c.id))
    });
    let parts = [path.clone(), ast::Ident::with_span(call.name.span(), name)];
    is_path.then(|| binder.column(&parts)).transpose()
}

pub(super) fn declare(
    binder: &mut Binder<'_>,
    all: &Match<'_>,
    branch: &Branch,
    path: &Path<'_>,
    parts: &mut Parts,
) -> Result<()> {
    let Some(name) = path.written.variable.as_ref().map(fold_case) else {
        return Ok(());
    };
    let walks = parts.walks[path.hops.clone()].iter().flatten();
    let walks: Vec<_> = walks
        .map(|open| (open.walk.length, open.walk.cost))
        .collect();
    let single = (path.hops.len() - walks.len()) as i32;
    let mut length = Expr::Constant(Value::Int4(single), DataType::Int4);
    for (id, _) in &walks {
        let more = Expr::column(*id, DataType::Int4);
        length = match length.constant() {
            Some(Value::Int4(0)) => more,
            _ => binder.call("+", vec![length, more], Span::empty())?,
        };
    }
    let [vertices, edges] = all.key_types(path).map(Item::Key);
    let mut values = vec![
        length,
        vertex_array(binder, all, branch, path, parts, vertices)?,
        edge_array(binder, all, branch, path, parts, edges)?,
    ];
    let is_cheapest = path.written.selector == Some(Selector::AnyCheapest);
    let costs = walks.iter().filter(|_| is_cheapest);
    values.extend(costs.map(|(_, cost)| Expr::column(*cost, DataType::Float8)));
    let columns = PATH_FUNCTIONS.into_iter().zip(values);
    let columns = columns
        .map(|(name, value)| super::column_of_value(&mut binder.statement, name, value))
        .collect();
    super::declare(&mut binder.levels, &name, columns, None)
}

/// Builds the condition that enforces `TRAIL` or `ACYCLIC` on a path. Returns `None` if none is needed, as when a
/// single edge pattern enforces the mode itself.
pub(super) fn mode_condition(
    binder: &mut Binder<'_>,
    all: &Match<'_>,
    branch: &Branch,
    path: &Path<'_>,
    parts: &mut Parts,
) -> Result<Option<Expr>> {
    let ids = match (path.written.mode, &parts.walks[path.hops.clone()]) {
        (PathMode::Walk, _) | (_, [] | [Some(_)]) | (PathMode::Trail, [None]) => {
            return Ok(None);
        }
        (PathMode::Trail, _) => edge_array(binder, all, branch, path, parts, Item::Id)?,
        (PathMode::Acyclic, _) => vertex_array(binder, all, branch, path, parts, Item::Id)?,
    };
    Ok(Some(call(&ALL_DIFFERENT, vec![ids], DataType::Bool)))
}

fn vertex_array(
    binder: &mut Binder<'_>,
    all: &Match<'_>,
    branch: &Branch,
    path: &Path<'_>,
    parts: &mut Parts,
    item: Item,
) -> Result<Expr> {
    let single = |binder: &mut Binder<'_>, parts: &Parts, variable: usize| {
        let value = element_item(
            binder,
            item,
            branch.table(variable),
            &parts.element(variable)?.key,
        )?;
        binder.call(MADE, vec![value], Span::empty())
    };
    let mut array = single(binder, parts, path.first)?;
    for at in path.hops.clone() {
        let more = match &mut parts.walks[at] {
            Some(open) => walk::array_of(
                binder,
                open,
                item.data_type(),
                &|binder, table, rows, exit| {
                    let vertices = all.graph.definition.elements[table]
                        .ends
                        .unwrap_or_default();
                    element_item(binder, item, vertices[exit], &rows.ends[exit])
                },
            )?,
            None => single(binder, parts, all.pattern.hops[at].ends[1])?,
        };
        array = binder.call("array_cat", vec![array, more], Span::empty())?;
    }
    Ok(array)
}

fn edge_array(
    binder: &mut Binder<'_>,
    all: &Match<'_>,
    branch: &Branch,
    path: &Path<'_>,
    parts: &mut Parts,
    item: Item,
) -> Result<Expr> {
    // An edge without a key is shown by its source and its destination.
    let value = |binder: &mut Binder<'_>, table: usize, rows: &ElementRows, _: usize| match (
        item,
        all.graph.definition.elements[table].key_width,
    ) {
        (Item::Key(_), 0) => element_item(binder, item, table, &rows.ends.concat()),
        _ => element_item(binder, item, table, &rows.key),
    };
    let mut array = None;
    for at in path.hops.clone() {
        let (edge, table) = (all.pattern.hops[at].edge, branch.hops[at].edges[0]);
        let more = match &mut parts.walks[at] {
            Some(open) => walk::array_of(binder, open, item.data_type(), &value)?,
            None => {
                let value = value(binder, table, parts.element(edge)?, 0)?;
                binder.call(MADE, vec![value], Span::empty())?
            }
        };
        array = Some(match array {
            Some(array) => binder.call("array_cat", vec![array, more], Span::empty())?,
            None => more,
        });
    }
    let none = Value::Array(Array::new(Element::Text(None), &[])?);
    Ok(array.unwrap_or(Expr::Constant(none, TEXTS)))
}

/// The item of an element with this key.
fn element_item(binder: &mut Binder<'_>, item: Item, table: usize, key: &[Expr]) -> Result<Expr> {
    match (item, key) {
        (Item::Id, _) => {
            let mut arguments = vec![Expr::Constant(Value::Int4(table as i32), DataType::Int4)];
            arguments.extend(walk::cast_key(binder, key)?);
            Ok(call(&ELEMENT_ID, arguments, DataType::Bytea))
        }
        (Item::Key(data_type), [column]) => binder.convert(column.clone(), data_type, true),
        (Item::Key(_), _) => {
            let fields = (1..)
                .zip(key)
                .map(|(number, e)| (format!("f{number}"), e.clone()));
            let row = binder.anonymous_row(fields.collect())?;
            binder.convert(row, TEXT, true)
        }
    }
}

impl Match<'_> {
    /// The types in which the keys of a path's vertices and edges are shown. They are the same in all branches.
    fn key_types(&self, path: &Path<'_>) -> [DataType; 2] {
        let graph = &*self.graph.definition;
        let hops = self
            .branches
            .iter()
            .flat_map(|branch| &branch.hops[path.hops.clone()]);
        let edges = hops.flat_map(|hop| hop.edges.iter().copied());
        let ends = edges
            .clone()
            .flat_map(|table| graph.elements[table].ends)
            .flatten();
        let first = self.branches.iter().map(|branch| branch.table(path.first));
        let key_of = |table: usize| graph.key_types(table).into_iter().take(1);
        // A walk takes the keys of its vertices from the edges, whose columns may be wider.
        let in_edges = edges
            .clone()
            .flat_map(|table| graph.key_types(table).into_iter().skip(1));
        [
            common_key_type(first.chain(ends).flat_map(key_of).chain(in_edges)),
            common_key_type(edges.flat_map(key_of)),
        ]
    }
}

/// The type of these keys if each is one column of that type, and otherwise text.
fn common_key_type(keys: impl Iterator<Item = Vec<DataType>>) -> DataType {
    let types = keys.map(|key| match key[..] {
        [one] if array_type(plain(one)).is_ok() => plain(one),
        _ => TEXT,
    });
    let common = types.reduce(|a, b| {
        if a == b {
            a
        } else if is_integer(a) && is_integer(b) {
            DataType::Int8
        } else {
            TEXT
        }
    });
    common.unwrap_or(TEXT)
}
