//! Calls of graph algorithms in `FROM`: `pagerank('g', damping => 0.9)`.
//!
//! The graph, and the labels and the property that options name, decide which tables are read and which columns the
//! result has. So they are string literals. The other options are expressions.
//!
//! A routine of the same name hides an algorithm, and `pg_catalog.name` always means the algorithm. Stored definitions
//! get that schema.

use std::collections::BTreeMap;
use std::sync::Arc;

use nodedb_expr::algorithm::{Algorithm, Call, Options};
use nodedb_expr::coercion::{casts_implicitly, common_type, is_integer, is_number, plain};
use nodedb_expr::expr::Expr;
use nodedb_expr::name::{PG_CATALOG, name_parts, qualified, relation_name};
use nodedb_expr::property_graph::{Element, PropertyGraph};
use nodedb_expr::rel::Rel;
use nodedb_sql::name::ident;
use nodedb_types::datatype::RowType;
use nodedb_types::value::Element as ArrayElement;
use nodedb_types::{DataType, Failure, Result, SqlState};
use sqlparser::ast::{self, FunctionArg, FunctionArgExpr, FunctionArgOperator};

use super::{ElementRows, NamedGraph};
use crate::bind::from::named;
use crate::bind::name::{NamedColumn, NamedRelation, fold_case};
use crate::bind::state::Statement;
use crate::bind::{Binder, document, type_of};

const TEXT: DataType = DataType::Text(None);

/// The arguments of a call by their names.
struct Arguments<'a>(BTreeMap<String, &'a ast::Expr>);

const KEYS: &str = "the keys of a graph algorithm";

fn invalid(message: String) -> Failure {
    Failure::new(SqlState::InvalidParameterValue, message)
}

impl<'a> Arguments<'a> {
    fn of(algorithm: &Algorithm, list: &'a [FunctionArg]) -> Result<Arguments<'a>> {
        let required = &["graph", "source"][..1 + usize::from(algorithm.needs_source())];
        let mut known = vec!["graph", "vertices", "edges"];
        known.extend(algorithm.options);
        if known.contains(&"source") {
            known.extend(["sources", "source_table"]);
        }
        let refused = |problem: String| {
            let message = format!("function {} {problem}", algorithm.name);
            let hint = format!("Its arguments are {}.", known.join(", "));
            Failure::new(SqlState::UndefinedFunction, message).with_hint(hint)
        };
        let mut all = BTreeMap::new();
        for (at, argument) in list.iter().enumerate() {
            let (name, value) = match argument {
                FunctionArg::Unnamed(FunctionArgExpr::Expr(value)) if at < required.len() => {
                    (required[at].to_owned(), value)
                }
                FunctionArg::ExprNamed {
                    name: ast::Expr::Identifier(name),
                    arg: FunctionArgExpr::Expr(value),
                    operator: FunctionArgOperator::RightArrow | FunctionArgOperator::Assignment,
                } => (fold_case(name), value),
                _ => return Err(refused("takes its options as name => value".to_owned())),
            };
            if !known.contains(&&*name) {
                return Err(refused(format!("has no argument \"{name}\"")));
            }
            if all.insert(name.clone(), value).is_some() {
                let message = format!("argument name \"{name}\" used more than once");
                return Err(Failure::new(SqlState::SyntaxError, message));
            }
        }
        if all.contains_key("source") && all.contains_key("sources") {
            return Err(refused("takes either source or sources".to_owned()));
        }
        let has =
            |name: &str| all.contains_key(name) || name == "source" && all.contains_key("sources");
        match required.iter().find(|name| !has(name)) {
            Some(name) => Err(refused(format!("needs the argument \"{name}\""))),
            None => Ok(Arguments(all)),
        }
    }

    fn literal(&self, name: &str) -> Result<Option<&'a str>> {
        match self.0.get(name) {
            None => Ok(None),
            Some(ast::Expr::Value(literal))
                if let ast::Value::SingleQuotedString(text) = &literal.value =>
            {
                Ok(Some(text))
            }
            Some(_) => {
                let what = format!("an expression as the argument \"{name}\" of a graph algorithm");
                Err(Failure::unsupported(what).with_hint("Write a string literal."))
            }
        }
    }

    /// The positions of the vertex tables or the edge tables that have the label which `option` names, if any.
    fn elements(&self, graph: &PropertyGraph, option: &str) -> Result<Vec<usize>> {
        let label = self.literal(option)?;
        let is_wanted = |element: &Element| {
            element.is_edge() == (option == "edges") && label.is_none_or(|l| element.has_label(l))
        };
        let all = (0..graph.elements.len()).filter(|at| is_wanted(&graph.elements[*at]));
        match (all.collect::<Vec<_>>(), label) {
            (none, Some(label)) if none.is_empty() => {
                let name = graph.name();
                let message =
                    format!("graph \"{name}\" has no {option} with the label \"{label}\"");
                Err(Failure::new(SqlState::UndefinedObject, message))
            }
            (all, _) => Ok(all),
        }
    }

    /// The position of the table of the sources, if there are any.
    fn source_table(&self, tables: &[String]) -> Result<Option<usize>> {
        let hint = || format!("Set source_table to one of: {}.", tables.join(", "));
        let has_any = self.0.contains_key("source") || self.0.contains_key("sources");
        match (has_any, self.literal("source_table")?) {
            (false, None) => Ok(None),
            (false, Some(_)) => Err(invalid("\"source_table\" needs a source".to_owned())),
            (true, None) if tables.len() == 1 => Ok(Some(0)),
            (true, None) => {
                Err(invalid("the table of the source is ambiguous".to_owned()).with_hint(hint()))
            }
            (true, Some(alias)) => match tables.iter().position(|table| table == alias) {
                Some(at) => Ok(Some(at)),
                None => {
                    Err(invalid(format!("\"{alias}\" is not a vertex table")).with_hint(hint()))
                }
            },
        }
    }
}

/// The type in which the keys of one vertex table are compared: that of its column, or a row of its columns.
fn type_of_key(key: &[Expr]) -> Result<DataType> {
    if let [column] = key {
        return Ok(plain(column.data_type()));
    }
    let field = |(at, column): (usize, &Expr)| match plain(column.data_type()) {
        integer if is_integer(integer) => (format!("f{}", at + 1), DataType::Int8),
        other => (format!("f{}", at + 1), other),
    };
    RowType::anonymous(key.iter().enumerate().map(field)).map(DataType::Record)
}

/// The type of the column `key`: text if the tables' keys have different types.
fn type_of_keys(vertices: &[ElementRows], types: &[DataType]) -> Result<DataType> {
    if types.iter().all(|own| is_integer(*own)) {
        return common_type("keys", types.iter().copied().map(Some));
    }
    if types.iter().all(|own| *own == types[0]) {
        return Ok(types[0]);
    }
    // Equal values of these types can have different texts.
    let is_inexact = |column: &Expr| {
        let own = column.data_type().element_or_self();
        is_number(own) && !is_integer(own) || own == DataType::Interval
    };
    if vertices.iter().flat_map(|rows| &rows.key).any(is_inexact) {
        let what = "a graph algorithm over vertex tables with keys of these different types";
        return Err(Failure::unsupported(what).with_hint("Select one with vertices => 'label'."));
    }
    Ok(TEXT)
}

pub(in crate::bind) fn relation(
    binder: &mut Binder<'_>,
    algorithm: &'static Algorithm,
    name: &ast::ObjectName,
    arguments: &[FunctionArg],
    alias: Option<&ast::TableAlias>,
) -> Result<(Rel, NamedRelation)> {
    binder.statement.relation_id()?;
    if let (Some(resolver), [only]) = (binder.definition.resolver_mut(), &name_parts(name)?[..]) {
        let parts = vec![ident(PG_CATALOG), ident(algorithm.name)];
        resolver.edits.names.insert(only.span.start, parts);
    }
    let arguments = Arguments::of(algorithm, arguments)?;
    let (call, inputs) = binder.without_sets(|b| algorithm_call(b, algorithm, &arguments))?;
    let columns = call.columns().into_iter();
    let columns = columns.map(|(name, data_type)| NamedColumn {
        name,
        id: binder.column_id(),
        data_type,
    });
    let columns: Vec<NamedColumn> = columns.collect();
    let rel = Rel::Algorithm {
        call: Arc::new(call),
        inputs,
        columns: columns.iter().map(|c| (c.id, c.data_type)).collect(),
    };
    Ok((rel, named(algorithm.name.to_owned(), columns, alias)?))
}

/// The call and the inputs of its operator.
fn algorithm_call(
    binder: &mut Binder<'_>,
    algorithm: &'static Algorithm,
    arguments: &Arguments,
) -> Result<(Call, Vec<Rel>)> {
    let graph = graph_in_literal(binder, arguments)?;
    let (definition, weight) = (&graph.definition, arguments.literal("weight")?);
    let positions = arguments.elements(definition, "vertices")?;
    let tables = positions.iter().map(|at| &definition.elements[*at].alias);
    let tables: Vec<String> = tables.cloned().collect();
    let vertices = positions.iter();
    let vertices = vertices.map(|at| super::element_rows(binder, &graph, *at, &|_| false));
    let vertices = vertices.collect::<Result<Vec<_>>>()?;
    let types = vertices.iter().map(|rows| type_of_key(&rows.key));
    let types = types.collect::<Result<Vec<_>>>()?;
    let key_type = type_of_keys(&vertices, &types)?;

    let (options, row) = algorithm_options(binder, arguments)?;
    let mut inputs = vec![row, source_keys(binder, arguments, key_type)?];
    for (mut rows, own) in vertices.into_iter().zip(&types) {
        rows.refuse_nondeterministic(binder, KEYS)?;
        let key = single_key(binder, &mut rows.rel, rows.key, [*own, key_type])?;
        let key = binder.coerce(key, key_type)?;
        inputs.push(projection(&mut binder.statement, rows.rel, vec![key]));
    }
    let mut all_ends = Vec::new();
    for at in arguments.elements(definition, "edges")? {
        let edge = &definition.elements[at];
        let table = |end: usize| positions.iter().position(|at| *at == end);
        let Some([Some(from), Some(to)]) = edge.ends.map(|ends| ends.map(table)) else {
            continue;
        };
        let mut rows = super::element_rows(binder, &graph, at, &|name| Some(name) == weight)?;
        rows.refuse_nondeterministic(binder, KEYS)?;
        let mut values = Vec::new();
        for (key, table) in rows.ends.into_iter().zip([from, to]) {
            values.push(single_key(
                binder,
                &mut rows.rel,
                key,
                [types[table], key_type],
            )?);
        }
        if let Some(name) = weight {
            values.push(edge_weight(binder, rows.properties.pop(), name, edge)?);
        }
        inputs.push(projection(&mut binder.statement, rows.rel, values));
        all_ends.push([from, to]);
    }
    let call = Call {
        algorithm,
        graph: definition.name().wanted(),
        options,
        source_table: arguments.source_table(&tables)?,
        tables,
        ends: all_ends,
        is_weighted: weight.is_some(),
        key_type,
    };
    Ok((call, inputs))
}

/// The graph that the first argument names. In a definition the literal gets its schema, and follows a rename.
fn graph_in_literal(binder: &mut Binder<'_>, arguments: &Arguments) -> Result<NamedGraph> {
    let (schema, name) = relation_name(arguments.literal("graph")?.unwrap_or_default())?;
    let graph = super::graph_named(binder, schema.as_deref(), &name)?;
    if let (Some(resolver), Some(ast::Expr::Value(literal))) =
        (binder.definition.resolver_mut(), arguments.0.get("graph"))
    {
        let name = qualified(&resolver.name_afterwards(graph.definition.name()));
        let text = ast::Expr::value(ast::Value::SingleQuotedString(name));
        resolver.edits.operands.insert(literal.span.start, text);
    }
    Ok(graph)
}

/// The names of the options that are expressions, and a row of their values.
fn algorithm_options(binder: &mut Binder<'_>, arguments: &Arguments) -> Result<(Vec<String>, Rel)> {
    let (mut names, mut values) = (Vec::new(), Vec::new());
    for (name, written) in &arguments.0 {
        if let Some(wanted) = Options::type_of(name) {
            let value = binder.beside(written)?;
            values.push(algorithm_argument(binder, name, value, wanted)?);
            names.push(name.clone());
        }
    }
    Ok((names, row_of(&mut binder.statement, values)))
}

fn algorithm_argument(
    binder: &mut Binder<'_>,
    name: &str,
    value: Expr,
    wanted: DataType,
) -> Result<Expr> {
    let fits = |from: DataType| match (from.element_or_self(), wanted.element_or_self()) {
        (DataType::Record(_), DataType::Record(_)) => {
            matches!(from, DataType::Array(_)) == matches!(wanted, DataType::Array(_))
        }
        _ => casts_implicitly(from, wanted),
    };
    match type_of(&value)
        .filter(|from| !fits(*from) && !document::is_field(&binder.statement, &value))
    {
        None => binder.coerce(value, wanted),
        Some(from) => {
            let (wanted, from) = (wanted.plain_name(), from.plain_name());
            let message = format!("argument \"{name}\" must be type {wanted}, not type {from}");
            Err(Failure::new(SqlState::DatatypeMismatch, message))
        }
    }
}

/// The key that `source` gives, or the elements of the array `sources`.
fn source_keys(binder: &mut Binder<'_>, arguments: &Arguments, key_type: DataType) -> Result<Rel> {
    let wanted = if is_integer(key_type) {
        DataType::Int8
    } else {
        key_type
    };
    let mut rel = row_of(&mut binder.statement, Vec::new());
    let key = match (arguments.0.get("source"), arguments.0.get("sources")) {
        (Some(written), _) => binder.beside(written)?,
        (_, Some(written)) => {
            let mut keys = binder.beside(written)?;
            if let Some(element) = ArrayElement::of(wanted) {
                keys = algorithm_argument(binder, "sources", keys, DataType::Array(element))?;
            }
            let (id, (call, element)) = (binder.column_id(), binder.unnested(keys)?);
            rel = Rel::Expand {
                input: Box::new(rel),
                calls: vec![(id, call)],
            };
            Expr::column(id, element)
        }
        _ => return Ok(rel),
    };
    let key = algorithm_argument(binder, "source", key, wanted)?;
    Ok(projection(&mut binder.statement, rel, vec![key]))
}

/// The columns of a key as one value. `own`: the type of its vertex table's key. Integers keep their width.
fn single_key(
    binder: &mut Binder<'_>,
    rel: &mut Rel,
    mut columns: Vec<Expr>,
    [own, key_type]: [DataType; 2],
) -> Result<Expr> {
    let key = match own {
        DataType::Record(row) => {
            // A row value with a NULL in it would equal another one.
            let is_set = |e: &Expr| Expr::Not(Box::new(Expr::IsNull(Box::new(e.clone()))));
            let input = Box::new(std::mem::replace(
                rel,
                row_of(&mut binder.statement, Vec::new()),
            ));
            let predicate = Expr::all(columns.iter().map(is_set).collect());
            *rel = Rel::Filter { input, predicate };
            let fields = row.fields().unwrap_or_default();
            let pairs = columns.into_iter().zip(fields.iter());
            let values = pairs.map(|(column, field)| binder.coerce(column, field.data_type));
            let values = values.collect::<Result<_>>()?;
            binder.make_row(row, values)?
        }
        _ => columns.swap_remove(0),
    };
    if is_integer(key_type) {
        Ok(key)
    } else {
        binder.convert(key, key_type, true)
    }
}

fn edge_weight(
    binder: &mut Binder<'_>,
    property: Option<(String, Expr)>,
    name: &str,
    edge: &Element,
) -> Result<Expr> {
    let Some((_, value)) = property else {
        let message = format!("edge table \"{}\" has no property \"{name}\"", edge.alias);
        return Err(Failure::new(SqlState::UndefinedColumn, message));
    };
    algorithm_argument(binder, "weight", value, DataType::Float8)
}

fn projection(statement: &mut Statement, input: Rel, values: Vec<Expr>) -> Rel {
    Rel::Project {
        input: Box::new(input),
        expressions: values
            .into_iter()
            .map(|e| (statement.column_id(), e))
            .collect(),
    }
}

fn row_of(statement: &mut Statement, values: Vec<Expr>) -> Rel {
    let columns = values
        .iter()
        .map(|e| (statement.column_id(), e.data_type()));
    Rel::Values {
        columns: columns.collect(),
        rows: vec![values],
    }
}
