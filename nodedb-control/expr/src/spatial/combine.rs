//! One shape from many: the aggregates `ST_Collect`, `ST_Union`, `ST_MakeLine` and `ST_Polygonize`, and their forms for
//! arrays.

use nodedb_types::geo::{Dimensions, Geometry, Kind};
use nodedb_types::{Result, Value, budget};

use super::faces::Graph;
use super::tree::{Path, Tree};
use super::{Parts, cluster, dimension, elevation, invalid, overlay, repair};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Combination {
    Collect,
    Union,
    Line,
    Polygons,
    /// An array with a collection for each group of shapes that are connected.
    Touching,
    /// Like `Touching`, for shapes that are connected within a distance. That is the first number among the values.
    Near,
}

impl Combination {
    /// Combines geometries, or arrays of them, into one, as `ST_Collect`, `ST_Union` or `ST_MakeLine` does. NULLs are
    /// skipped. The result is NULL if there is nothing to combine.
    pub fn of<'a>(self, values: impl IntoIterator<Item = &'a Value>) -> Result<Value> {
        let (mut all, mut reach) = (Vec::new(), None);
        for value in values {
            if let Value::Float8(distance) = value {
                reach = reach.or(Some(*distance));
            }
            gather(value, &mut all)?;
        }
        let Some(first) = all.first() else {
            return Ok(Value::Null);
        };
        all.iter().try_for_each(|other| first.check_srid(other))?;
        let (srid, own) = (first.srid(), first.dimensions());
        let dimensions = all
            .iter()
            .map(Geometry::dimensions)
            .fold(own, Dimensions::union);
        let shapes: Vec<Tree> = all.iter().map(Tree::of).collect();
        let result = match self {
            Combination::Collect if all.iter().any(|other| other.dimensions() != own) => {
                return Err(invalid(
                    "Cannot ST_Collect geometries with differing dimensionality.",
                ));
            }
            Combination::Collect => Tree::collected(shapes).geometry(srid, own)?,
            Combination::Union => match Tree::collected(shapes).geometry(srid, Dimensions::XY)? {
                whole if whole.is_empty() => {
                    Tree::empty(Kind::ALL[dimension(whole.shape()) as usize])
                        .geometry(srid, dimensions)?
                }
                whole => elevation::restored(
                    overlay::dissolved(&whole)?,
                    &all.iter().collect::<Vec<_>>(),
                )?,
            },
            Combination::Touching => return cluster::collections(&all, 0.0),
            Combination::Near => {
                let reach = reach.ok_or_else(|| invalid("the distance must not be NULL"))?;
                return cluster::collections(&all, reach);
            }
            Combination::Line => match line(&shapes) {
                Some(line) => Tree::line(line).geometry(srid, dimensions)?,
                None => return Ok(Value::Null),
            },
            Combination::Polygons => {
                let whole = Tree::collected(shapes);
                let (lines, whole) = (repair::linework(&whole), whole.geometry(srid, dimensions)?);
                Parts::measurable(&whole)?;
                let faces = repair::polygon_trees(Graph::new(&lines).polygons()?);
                repair::elevated(&Tree::collection(Kind::GeometryCollection, faces), &whole)?
            }
        };
        Ok(Value::Geometry(result.to_ewkb()))
    }
}

fn gather(value: &Value, all: &mut Vec<Geometry>) -> Result<()> {
    match value {
        Value::Geometry(ewkb) => {
            budget::scan(ewkb.len());
            all.push(Geometry::from_ewkb(ewkb)?);
        }
        Value::Array(array) => {
            for item in array.items()? {
                gather(&item, all)?;
            }
        }
        _ => {}
    }
    Ok(())
}

/// Through the points and along the lines; other shapes are left out. A line needs two points, so a single one is
/// repeated.
fn line(shapes: &[Tree]) -> Option<Path> {
    let mut found: Option<Path> = None;
    for shape in shapes {
        let kind = shape.kind;
        if matches!(kind, Kind::Point | Kind::MultiPoint | Kind::LineString) {
            let points = found.get_or_insert_default();
            let is_joined = kind == Kind::LineString
                && shape.vertices().next().map(|v| v.xy()) == points.last().map(|v| v.xy());
            points.extend(shape.vertices().skip(usize::from(is_joined)));
        }
    }
    found.map(|points| match points[..] {
        [only] => vec![only, only],
        _ => points,
    })
}
