//! `array_cells(array [, first corner, last corner])`: every cell of a box of a dense array, in row-major order.
//!
//! It is bound as the product of one series for each dimension, with a left join to the slice of the array. A cell
//! without a row gets the defaults of its attributes. So does one that a row policy hides.

use nodedb_expr::array::{Dimension, Shape, not_an_array};
use nodedb_expr::expr::Expr;
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::function::tile::{CORNER_FUNCTION, CORNER_TYPE};
use nodedb_expr::rel::{ColumnId, JoinKind, Rel, Scan, SortKey};
use nodedb_types::{Collection, DataType, Failure, Result, SqlState, Value};
use sqlparser::ast::{self, FunctionArg, FunctionArgExpr};
use sqlparser::tokenizer::Span;

use super::from::named;
use super::name::{NamedColumn, NamedRelation};
use super::state::Statement;
use super::{Binder, define, resolve};

pub(super) const ARRAY_CELLS: &str = "array_cells";

fn bigint(n: i64) -> Expr {
    Expr::Constant(Value::Int8(n), DataType::Int8)
}

fn join(kind: JoinKind, left: Rel, right: Rel, on: Expr) -> Rel {
    Rel::Join {
        kind,
        left: Box::new(left),
        right: Box::new(right),
        on,
    }
}

/// The name of the array, and the corners if there are any.
fn split(arguments: &[FunctionArg]) -> Result<(ast::ObjectName, Option<[&ast::Expr; 2]>)> {
    let plain = arguments.iter().map(|argument| match argument {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(e)) => Some(e),
        _ => None,
    });
    let misused = || {
        let message = format!("{ARRAY_CELLS} takes the name of an array, and two corners or none");
        Failure::new(SqlState::UndefinedFunction, message).with_hint(format!(
            "For example, {ARRAY_CELLS}(grid, ARRAY[0, 0], ARRAY[9, 9])."
        ))
    };
    let (name, corners) = match plain.collect::<Option<Vec<_>>>().as_deref() {
        Some([name]) => (*name, None),
        Some([name, first, last]) => (*name, Some([*first, *last])),
        _ => return Err(misused()),
    };
    match name {
        ast::Expr::Identifier(name) => Ok((vec![name.clone()].into(), corners)),
        ast::Expr::CompoundIdentifier(parts) => Ok((parts.clone().into(), corners)),
        _ => Err(misused()),
    }
}

pub(super) fn array_cells(
    binder: &mut Binder<'_>,
    arguments: &[FunctionArg],
    alias: Option<&ast::TableAlias>,
) -> Result<(Rel, NamedRelation)> {
    let (name, corners) = split(arguments)?;
    let (stored, table) = binder.table(&name, None)?;
    let scan = table.scan.clone();
    let found = scan.and_then(|scan| Some((Shape::of(&scan.collection)?, scan)));
    let (shape, scan) = found.ok_or_else(|| not_an_array(&table.name))?;
    if !shape.is_dense {
        let message = format!("array \"{}\" is not dense", table.name);
        return Err(Failure::new(SqlState::WrongObjectType, message)
            .with_hint("A sparse array has only the written cells. Read it like a table."));
    }
    binder.statement.permissions.names_all(&table.columns);
    let (mut grid, mut inside, mut same) = (None, Vec::new(), Vec::new());
    let (mut values, mut order) = (Vec::new(), Vec::new());
    for (at, dimension) in shape.dimensions.iter().enumerate() {
        let data_type = scan.collection.columns[dimension.column].data_type;
        let own = Expr::column(scan.columns[dimension.column], data_type);
        let [first, last] = box_ends(binder, &scan.collection, (at, dimension), corners)?;
        inside.push(binder.compare(CompareOp::GtEq, own.clone(), first)?);
        inside.push(binder.compare(CompareOp::LtEq, own.clone(), last)?);
        // Bound again, because a subquery in a corner cannot stand in two places.
        let ends = box_ends(binder, &scan.collection, (at, dimension), corners)?;
        let column = binder.column_id();
        let series = Rel::Series {
            column,
            data_type: DataType::Int8,
            arguments: ends.into(),
        };
        grid = Some(match grid {
            None => series,
            Some(outer) => join(JoinKind::Inner, outer, series, Expr::bool(true)),
        });
        let coordinate = Expr::column(column, DataType::Int8);
        same.push(binder.compare(CompareOp::Eq, coordinate.clone(), own)?);
        let value = binder.convert(coordinate.clone(), data_type, true)?;
        values.push((scan.columns[dimension.column], value));
        order.push(SortKey {
            expr: coordinate,
            descending: false,
            nulls_first: false,
        });
    }
    // Names in the array's definition are not part of the text that is bound.
    let resolutions = binder.definition.take_resolutions();
    resolve::unresolved(binder, |binder| {
        fill_attributes(binder, &scan, &table, &mut values)
    })?;
    binder.definition.restore_resolutions(resolutions);
    let slice = Rel::Filter {
        input: Box::new(stored),
        predicate: Expr::all(inside),
    };
    let grid = grid.ok_or_else(|| Failure::internal("an array without dimensions"))?;
    let sorted = Rel::Sort {
        input: Box::new(join(JoinKind::Left, grid, slice, Expr::all(same))),
        keys: order,
    };
    show_cells(&mut binder.statement, sorted, &table, values, alias)
}

/// The first and the last coordinate of the box in the dimension at a position.
fn box_ends(
    binder: &mut Binder<'_>,
    array: &Collection,
    (at, dimension): (usize, &Dimension),
    corners: Option<[&ast::Expr; 2]>,
) -> Result<[Expr; 2]> {
    let bounds = [dimension.low, dimension.high].map(bigint);
    let Some([first, last]) = corners else {
        return Ok(bounds);
    };
    let mut end = |corner: &ast::Expr| {
        let corner = binder.beside(corner)?;
        if corner.is_volatile() {
            return Err(Failure::unsupported("a volatile corner of a box"));
        }
        let name = Value::Text(array.columns[dimension.column].name.clone());
        let mut arguments = vec![
            binder.coerce(corner, CORNER_TYPE)?,
            bigint(at as i64),
            bigint(array.key.len() as i64),
            Expr::Constant(name, DataType::Text(None)),
        ];
        arguments.extend(bounds.clone());
        binder.call(CORNER_FUNCTION, arguments, Span::empty())
    };
    Ok([end(first)?, end(last)?])
}

/// Adds the value of each attribute to `values`, which has those of the dimensions.
fn fill_attributes(
    binder: &mut Binder<'_>,
    scan: &Scan,
    table: &NamedRelation,
    values: &mut Vec<(ColumnId, Expr)>,
) -> Result<()> {
    let array = &scan.collection;
    let first = array.key[0];
    let first = Expr::column(scan.columns[first], array.columns[first].data_type);
    let attributes = table.columns.iter();
    let masked = &binder.statement.permissions.masked;
    let attributes =
        attributes.filter_map(|column| Some((scan.position(masked.plain(column.id))?, column)));
    let mut attributes: Vec<_> = attributes.filter(|(at, _)| !array.is_key(*at)).collect();
    // Generated columns read the others.
    attributes.sort_by_key(|(at, _)| array.columns[*at].is_generated);
    for (at, column) in attributes {
        let missing = match (&array.columns[at].default, array.columns[at].is_generated) {
            (Some(text), true) => {
                let bound = define::over(binder, array, table, text)?;
                binder
                    .assigned(array, at, bound)?
                    .replace(&|part| match part {
                        Expr::Column { id, .. } => {
                            let known = values.iter().find(|(own, _)| own == id);
                            known.map(|(_, value)| value.clone())
                        }
                        _ => None,
                    })
            }
            (Some(_), false) if binder.statement.permissions.masked.hides(scan, at) => {
                return Err(array.masked(at, "Showing its default in the missing cells"));
            }
            _ => define::default_of(binder, array, at)?,
        };
        if missing.is_volatile() || missing.calls_routine() {
            return Err(Failure::unsupported(format!(
                "{ARRAY_CELLS} with the default of attribute \"{}\"",
                column.name
            ))
            .with_detail("It is volatile or calls a user's function."));
        }
        let value = Expr::Case {
            branches: vec![(Expr::IsNull(Box::new(first.clone())), missing)],
            otherwise: Box::new(Expr::column(column.id, column.data_type)),
            data_type: column.data_type,
        };
        values.push((column.id, value));
    }
    Ok(())
}

/// The relation with the columns of the array. `values`: what each of them has in a cell.
fn show_cells(
    statement: &mut Statement,
    cells: Rel,
    table: &NamedRelation,
    values: Vec<(ColumnId, Expr)>,
    alias: Option<&ast::TableAlias>,
) -> Result<(Rel, NamedRelation)> {
    let (mut expressions, mut columns, mut ids) = (Vec::new(), Vec::new(), Vec::new());
    for column in &table.columns {
        let value = values.iter().find(|(id, _)| *id == column.id);
        let (_, value) = value.ok_or_else(|| Failure::internal("a column without a value"))?;
        let id = statement.column_id();
        expressions.push((id, value.clone()));
        ids.push((column.id, id));
        columns.push(NamedColumn {
            id,
            ..column.clone()
        });
    }
    let mut relation = named(ARRAY_CELLS.to_owned(), columns, alias)?;
    // Columns that the alias names keep these names.
    let aliased = alias.map_or(0, |alias| alias.columns.len());
    relation.renamed = table.renamed.passed_on(&ids[aliased..]);
    let rel = Rel::Project {
        input: Box::new(cells),
        expressions,
    };
    Ok((rel, relation))
}
