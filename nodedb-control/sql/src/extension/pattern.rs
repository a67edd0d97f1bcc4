//! Carries a [`GraphTable`] as the argument of a function.
//!
//! Each struct becomes a tuple of its fields, a list or an option a tuple of its items, and an enum a number. The
//! outermost tuple begins with a tag.

use sqlparser::ast::{
    Expr, Ident, ObjectNamePart, SelectItem, SelectItemQualifiedWildcardKind as Starred, Value,
};

use super::Tag;
use crate::graph_table::{
    Direction, EdgePattern, ElementPattern, GraphTable, PathMode, PathPattern, Quantifier, Selector,
};
use crate::temporal::Temporal;

pub(crate) fn graph_table_argument(table: GraphTable) -> Expr {
    let graph = table.graph.0.iter().filter_map(ObjectNamePart::as_ident);
    tuple([
        Tag::GraphTable.expr(),
        names(graph.cloned()),
        tuple(table.system_time.map(Temporal::carrier)),
        tuple(table.paths.into_iter().map(path)),
        tuple(table.condition),
        tuple(table.columns.into_iter().map(column)),
    ])
}

fn tuple(items: impl IntoIterator<Item = Expr>) -> Expr {
    Expr::Tuple(items.into_iter().collect())
}

fn names(names: impl IntoIterator<Item = Ident>) -> Expr {
    tuple(names.into_iter().map(Expr::Identifier))
}

fn variant(position: usize) -> Expr {
    Expr::value(Value::Number(position.to_string(), false))
}

fn path(path: PathPattern) -> Expr {
    tuple([
        names(path.variable),
        tuple(path.selector.map(|selector| variant(selector as usize))),
        variant(path.mode as usize),
        tuple(path.vertices.into_iter().map(element)),
        tuple(path.edges.into_iter().map(edge)),
    ])
}

fn element(element: ElementPattern) -> Expr {
    let (variable, labels) = (names(element.variable), names(element.labels));
    tuple([variable, labels, tuple(element.condition)])
}

fn edge(edge: EdgePattern) -> Expr {
    let bounds = edge.quantifier.into_iter();
    tuple([
        element(edge.element),
        tuple(edge.cost),
        variant(edge.direction as usize),
        tuple(
            bounds
                .flat_map(|bounds| [Some(bounds.min), bounds.max])
                .flatten(),
        ),
    ])
}

/// `(value, (alias))`, or `(variable)` for `variable.*`.
fn column(item: SelectItem) -> Expr {
    match item {
        SelectItem::UnnamedExpr(value) => tuple([value, names(None)]),
        SelectItem::ExprWithAlias { expr, alias } => tuple([expr, names([alias])]),
        SelectItem::QualifiedWildcard(Starred::ObjectName(name), _) => {
            names(name.0.iter().filter_map(ObjectNamePart::as_ident).cloned())
        }
        _ => tuple(None),
    }
}

/// Decodes the clauses of a `GRAPH_TABLE (…)` query, which the parser packs into one function argument to fit
/// sqlparser's tree. Returns `None` for any other expression.
pub fn graph_table(argument: &Expr) -> Option<GraphTable> {
    let [tag, graph, system_time, paths, condition, columns] = items(argument)? else {
        return None;
    };
    Tag::GraphTable.is_expr(tag).then_some(())?;
    Some(GraphTable {
        graph: list(graph, read_name)?.into(),
        system_time: items(system_time)?.first().and_then(Temporal::read),
        paths: list(paths, read_path)?,
        condition: items(condition)?.first().cloned(),
        columns: list(columns, read_column)?,
    })
}

fn items(node: &Expr) -> Option<&[Expr]> {
    match node {
        Expr::Tuple(items) => Some(items),
        _ => None,
    }
}

fn list<T>(node: &Expr, read: impl Fn(&Expr) -> Option<T>) -> Option<Vec<T>> {
    items(node)?.iter().map(read).collect()
}

fn read_name(node: &Expr) -> Option<Ident> {
    match node {
        Expr::Identifier(name) => Some(name.clone()),
        _ => None,
    }
}

fn read_variant<T: Copy>(node: &Expr, all: &[T]) -> Option<T> {
    let position = (0..all.len()).find(|position| *node == variant(*position))?;
    Some(all[position])
}

fn read_path(node: &Expr) -> Option<PathPattern> {
    let [variable, selector, mode, vertices, edges] = items(node)? else {
        return None;
    };
    Some(PathPattern {
        variable: list(variable, read_name)?.pop(),
        selector: list(selector, |node| read_variant(node, &Selector::ALL))?.pop(),
        mode: read_variant(mode, &PathMode::ALL)?,
        vertices: list(vertices, read_element)?,
        edges: list(edges, read_edge)?,
    })
}

fn read_element(node: &Expr) -> Option<ElementPattern> {
    let [variable, labels, condition] = items(node)? else {
        return None;
    };
    Some(ElementPattern {
        variable: list(variable, read_name)?.pop(),
        labels: list(labels, read_name)?,
        condition: items(condition)?.first().cloned(),
    })
}

fn read_edge(node: &Expr) -> Option<EdgePattern> {
    let [element, cost, direction, bounds] = items(node)? else {
        return None;
    };
    let bounds = items(bounds)?;
    Some(EdgePattern {
        element: read_element(element)?,
        cost: items(cost)?.first().cloned(),
        direction: read_variant(direction, &Direction::ALL)?,
        quantifier: bounds.first().map(|min| Quantifier {
            min: min.clone(),
            max: bounds.get(1).cloned(),
        }),
    })
}

fn read_column(node: &Expr) -> Option<SelectItem> {
    Some(match items(node)? {
        [variable] => {
            let variable = Starred::ObjectName(read_name(variable)?.into());
            SelectItem::QualifiedWildcard(variable, Default::default())
        }
        [value, alias] => match (value.clone(), list(alias, read_name)?.pop()) {
            (expr, Some(alias)) => SelectItem::ExprWithAlias { expr, alias },
            (expr, None) => SelectItem::UnnamedExpr(expr),
        },
        _ => return None,
    })
}
