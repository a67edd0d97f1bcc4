//! One shape from many: the aggregates `ST_Collect`, `ST_Union` and `ST_MakeLine`, and their forms for arrays.

use geo::Coord;
use nodedb_types::geo::{Geometry, Kind, Shape};
use nodedb_types::{Result, Value, budget};

use super::{collected, dimension, overlay, vertices};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Combination {
    Collect,
    Union,
    Line,
}

impl Combination {
    /// Combines geometries, or arrays of them, into one, as `ST_Collect`, `ST_Union` or `ST_MakeLine` does. NULLs are
    /// skipped. The result is NULL if there is nothing to combine.
    pub fn of<'a>(self, values: impl IntoIterator<Item = &'a Value>) -> Result<Value> {
        let mut all = Vec::new();
        for value in values {
            gather(value, &mut all)?;
        }
        let Some(first) = all.first() else {
            return Ok(Value::Null);
        };
        all.iter().try_for_each(|other| first.check_srid(other))?;
        let srid = first.srid();
        let shapes: Vec<Shape> = all.into_iter().map(Geometry::into_shape).collect();
        let result = match self {
            Combination::Collect => Geometry::of_shape(collected(shapes), srid)?,
            Combination::Union => match Geometry::of_shape(collected(shapes), srid)? {
                all if all.is_empty() => {
                    Geometry::empty(Kind::ALL[dimension(all.shape()) as usize], srid)
                }
                all => overlay::dissolved(&all)?,
            },
            Combination::Line => match line(&shapes) {
                Some(line) => Geometry::of_shape(Shape::LineString(line.into()), srid)?,
                None => return Ok(Value::Null),
            },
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
fn line(shapes: &[Shape]) -> Option<Vec<Coord>> {
    let mut found: Option<Vec<Coord>> = None;
    for shape in shapes {
        let kind = Kind::of(shape);
        if matches!(kind, Kind::Point | Kind::MultiPoint | Kind::LineString) {
            let points = found.get_or_insert_default();
            let is_joined =
                kind == Kind::LineString && vertices(shape).next().as_ref() == points.last();
            points.extend(vertices(shape).skip(usize::from(is_joined)));
        }
    }
    found.map(|points| match points[..] {
        [only] => vec![only, only],
        _ => points,
    })
}
