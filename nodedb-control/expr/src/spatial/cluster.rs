//! The window functions `ST_ClusterDBSCAN` and `ST_ClusterKMeans`, which number the groups of nearby geometries.
//!
//! Clusters are numbered from 0, in the order of their first rows.

use nodedb_types::geo::prepared::Prepared;
use nodedb_types::geo::{Dimensions, Geometry, Kind, bounds, planar};
use nodedb_types::value::{Array, Element};
use nodedb_types::{DataType, Result, Value, budget};

use super::tree::{Tree, Vertex};
use super::{bounds_of, invalid, measure};

/// How often k-means moves its centres at most.
const ROUNDS_MAX: usize = 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Clustering {
    Dbscan,
    KMeans,
}

impl Clustering {
    pub fn name(self) -> &'static str {
        match self {
            Clustering::Dbscan => "st_clusterdbscan",
            Clustering::KMeans => "st_clusterkmeans",
        }
    }

    /// The types of the window function's arguments. The first is the geometry.
    pub fn arguments(self) -> &'static [DataType] {
        match self {
            Clustering::Dbscan => &[DataType::Geometry(None), DataType::Float8, DataType::Int4],
            Clustering::KMeans => &[DataType::Geometry(None), DataType::Int4],
        }
    }

    /// Returns the cluster of each geometry of a partition, or `None` for NULL and for noise. `options` are the other
    /// arguments.
    pub fn of(self, geometries: &[Value], options: &[Value]) -> Result<Vec<Option<i32>>> {
        let read = |value: &Value| match value {
            Value::Geometry(ewkb) => Geometry::from_ewkb(ewkb).map(Some),
            _ => Ok(None),
        };
        let all: Vec<Option<Geometry>> = geometries.iter().map(read).collect::<Result<_>>()?;
        let is_present =
            |(_, one): &(usize, &Option<Geometry>)| one.as_ref().is_some_and(|one| !one.is_empty());
        let rows: Vec<usize> = all
            .iter()
            .enumerate()
            .filter(is_present)
            .map(|(at, _)| at)
            .collect();
        let shapes: Vec<&Geometry> = rows.iter().flat_map(|at| &all[*at]).collect();
        let labels = match (self, options) {
            (Clustering::Dbscan, [Value::Float8(reach @ 0.0..), Value::Int4(least @ 0..)]) => {
                by_density(&shapes, *reach, *least as usize)?
            }
            (Clustering::KMeans, [Value::Int4(count @ 1..)]) => by_means(&shapes, *count as usize)?,
            _ => {
                return Err(invalid(format!(
                    "an argument of {} is NULL or out of range",
                    self.name()
                )));
            }
        };
        // As in PostGIS, k-means puts empty geometries into the cluster -1.
        let of_empty = (self == Clustering::KMeans).then_some(-1);
        let mut clusters: Vec<Option<i32>> =
            all.iter().map(|one| one.as_ref().and(of_empty)).collect();
        let (mut numbers, mut next) = (vec![None; shapes.len()], 0..);
        for (row, label) in rows.into_iter().zip(labels) {
            clusters[row] = label.and_then(|label| {
                numbers[label] = numbers[label].or_else(|| next.next());
                numbers[label]
            });
        }
        Ok(clusters)
    }
}

/// `ST_ClusterWithin`: an array with a collection for each group of shapes that are connected by distances of at most `reach`.
/// The shapes must have one SRID.
pub(super) fn collections(all: &[Geometry], reach: f64) -> Result<Value> {
    if reach.is_nan() || reach < 0.0 {
        return Err(invalid("the distance must not be negative"));
    }
    let shapes: Vec<&Geometry> = all.iter().filter(|one| !one.is_empty()).collect();
    let mut labels = by_density(&shapes, reach, 1)?.into_iter().flatten();
    let mut groups = std::collections::BTreeMap::<usize, Vec<Tree>>::new();
    let (mut srid, mut dimensions) = (0, Dimensions::XY);
    for (at, one) in budget::ticking(all.iter().enumerate()) {
        let label = (!one.is_empty()).then(|| labels.next()).flatten();
        let group = groups.entry(label.unwrap_or(all.len() + at)).or_default();
        group.push(Tree::of(one));
        (srid, dimensions.has_z) = (one.srid(), dimensions.has_z || one.dimensions().has_z);
    }
    let collection = |members| {
        let tree = Tree::collection(Kind::GeometryCollection, members);
        Ok(Value::Geometry(tree.geometry(srid, dimensions)?.to_ewkb()))
    };
    let items: Vec<Value> = groups
        .into_values()
        .map(collection)
        .collect::<Result<_>>()?;
    Array::new(Element::Geometry(None), &items).map(Value::Array)
}

/// DBSCAN: a shape with `least` shapes within `reach`, itself included, takes them all into its cluster.
fn by_density(shapes: &[&Geometry], reach: f64, least: usize) -> Result<Vec<Option<usize>>> {
    let prepared: Vec<Prepared> = shapes
        .iter()
        .map(|one| Prepared::new(one))
        .collect::<Result<_>>()?;
    let boxes: Vec<_> = shapes.iter().filter_map(|one| bounds_of(one)).collect();
    let tree = Prepared::of_boxes(boxes.iter().copied())?;
    let (mut labels, mut is_visited) = (vec![None; shapes.len()], vec![false; shapes.len()]);
    for first in 0..shapes.len() {
        let mut pending = vec![first];
        while let Some(at) = pending.pop() {
            if std::mem::replace(&mut is_visited[at], true) {
                continue;
            }
            let (mut candidates, mut near) = (Vec::new(), Vec::new());
            tree.near(&bounds::widened(boxes[at], reach), |position, _| {
                candidates.push(position);
                false
            });
            for other in candidates {
                // A shape that has a cluster matters only for the count.
                if near.len() >= least && labels[other].is_some() {
                    continue;
                }
                near.extend(
                    planar::is_within(&prepared[at], &prepared[other], reach)?.then_some(other),
                );
            }
            if near.len() >= least {
                near.retain(|other| labels[*other].is_none());
                near.iter().for_each(|other| labels[*other] = Some(first));
                pending.extend(near);
            }
        }
    }
    Ok(labels)
}

/// Lloyd's algorithm on the centroids. The Z of a point counts, and its M is its weight. Each initial centre is the point
/// that is farthest from those before it.
fn by_means(shapes: &[&Geometry], count: usize) -> Result<Vec<Option<usize>>> {
    let mut points = Vec::with_capacity(shapes.len());
    for shape in shapes {
        let is_point = shape.kind() == Kind::Point;
        let tree = if is_point {
            Tree::of(shape)
        } else {
            Tree::of(&measure::centroid(shape)?)
        };
        let at = tree.vertices().next().unwrap_or_default();
        let m = if is_point && shape.dimensions().has_m {
            at.m
        } else {
            1.0
        };
        if m.is_nan() || m <= 0.0 {
            return Err(invalid(
                "the M of a point is its weight, and must be positive",
            ));
        }
        points.push(Vertex { m, ..at });
    }
    let apart = |a: &Vertex, b: &Vertex| {
        budget::tick();
        (a.x - b.x).powi(2) + (a.y - b.y).powi(2) + (a.z - b.z).powi(2)
    };
    let mut gaps: Vec<f64> = points
        .iter()
        .map(|point| apart(point, &points[0]))
        .collect();
    let mut centres: Vec<Vertex> = Vec::new();
    while centres.len() < count.min(points.len()) {
        let farthest = (0..points.len()).max_by(|a, b| gaps[*a].total_cmp(&gaps[*b]));
        let centre = points[farthest.unwrap_or(0)];
        for (gap, point) in gaps.iter_mut().zip(&points) {
            *gap = apart(point, &centre).min(if centres.is_empty() {
                f64::INFINITY
            } else {
                *gap
            });
        }
        centres.push(centre);
    }
    let mut labels = Vec::new();
    for _ in 0..ROUNDS_MAX {
        let nearest = |point: &Vertex| {
            let all = centres
                .iter()
                .map(|centre| apart(point, centre))
                .enumerate();
            all.min_by(|a, b| a.1.total_cmp(&b.1)).map(|(at, _)| at)
        };
        let next: Vec<Option<usize>> = points.iter().map(nearest).collect();
        if std::mem::replace(&mut labels, next) == labels {
            break;
        }
        // A running mean: each point draws its centre by its share of the weight so far.
        let mut weights = vec![0.0; centres.len()];
        for (point, label) in points.iter().zip(labels.iter().flatten()) {
            weights[*label] += point.m;
            centres[*label] = centres[*label].towards(point, point.m / weights[*label]);
        }
    }
    Ok(labels)
}
