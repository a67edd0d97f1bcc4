//! Finds the vertices of a pattern that foreign keys prove, so that the planners can leave out their lookups.

use nodedb_expr::coercion::is_integer;
use nodedb_expr::expr::Expr;
use nodedb_expr::function::compare::is_its_key;
use nodedb_expr::rel::hints::VertexReference;
use nodedb_expr::rel::{ColumnId, Rel, Scan};
use nodedb_types::schema::ReferenceTiming;
use nodedb_types::trigger::Timing;
use nodedb_types::{DataType, Result};

use super::pattern::Branch;
use super::{Match, Parts, columns_in, scan_of};
use crate::bind::property_graph::ElementRows;

/// Gives the scan of each vertex a [`VertexReference`] for each neighbouring hop that proves the vertex.
pub(super) fn note_all(all: &Match<'_>, branch: &Branch, parts: &mut Parts) -> Result<()> {
    for (at, hop) in all.pattern.hops.iter().enumerate() {
        for (side, variable) in hop.ends.into_iter().enumerate() {
            let vertex = parts.element(variable)?;
            let found = match &parts.walks[at] {
                Some(open) => {
                    let end = &open.walk.ends[side];
                    let is_proven = open.walk.vertices[end.table].has_foreign_keys;
                    reference(vertex, end.columns.clone(), false).filter(|_| is_proven)
                }
                None => {
                    let end = side ^ usize::from(branch.hops[at].is_reversed);
                    of_edge(all, parts.element(hop.edge)?, end, vertex)
                }
            };
            if let Some(ElementRows {
                rel: Rel::Scan(scan),
                ..
            }) = &mut parts.elements[variable]
                && !scan.collection.is_partitioned()
            {
                scan.hints.references.extend(found);
            }
        }
    }
    Ok(())
}

/// The reference from the source (0) or the destination (1) of a single edge.
fn of_edge(
    all: &Match<'_>,
    edge: &ElementRows,
    end: usize,
    vertex: &ElementRows,
) -> Option<VertexReference> {
    let (scan, key) = (scan_of(&edge.rel)?, &edge.ends[end]);
    let columns = plain_columns(key).filter(|_| is_proven(all, Some(scan), key, vertex))?;
    let mut positions = columns.iter().filter_map(|(id, _)| scan.position(*id));
    let is_nullable = positions.any(|at| !scan.collection.columns[at].not_null);
    reference(vertex, columns, is_nullable)
}

fn plain_columns(key: &[Expr]) -> Option<Vec<(ColumnId, DataType)>> {
    let column = |e: &Expr| match e {
        Expr::Column { id, data_type, .. } => Some((*id, *data_type)),
        _ => None,
    };
    key.iter().map(column).collect()
}

/// Returns `None` unless the key of the vertex can be computed from the columns `own`.
fn reference(
    vertex: &ElementRows,
    own: Vec<(ColumnId, DataType)>,
    is_nullable: bool,
) -> Option<VertexReference> {
    let pairs = plain_columns(&vertex.key)?.into_iter().zip(own);
    let columns = Vec::from_iter(pairs.map(|(key, own)| [key, own]));
    let is_exact = columns.iter().all(|[key, own]| match (key.1, own.1) {
        (DataType::Text(_), DataType::Text(_)) => true,
        (DataType::Numeric(Some(_)), DataType::Numeric(None)) => true,
        // Equal numerics and floats can be written differently.
        (to, from) => to == from && is_its_key(to) || is_integer(to) && is_integer(from),
    });
    is_exact.then_some(VertexReference {
        columns,
        is_nullable,
    })
}

/// Whether a foreign key proves that the columns `key` of `edges` lead to a visible row of `vertices`.
pub(super) fn is_proven(
    all: &Match<'_>,
    edges: Option<&Scan>,
    key: &[Expr],
    vertices: &ElementRows,
) -> bool {
    // Only in the graph's own tables is a foreign key never switched off.
    let is_own = |scan: &Scan| {
        let mut tables = all.graph.definition.view.reads.iter();
        tables.any(|(name, _)| *name == scan.collection.name)
    };
    let (Some(edges), Rel::Scan(scan)) = (edges, &vertices.rel) else {
        return false;
    };
    all.trusts_foreign_keys
        && is_own(edges)
        && is_own(scan)
        && has_foreign_key((edges, key), (scan, &vertices.key))
}

/// Whether a foreign key that cannot be deferred leads from these columns of the edges to the key of the vertices.
fn has_foreign_key(edges: (&Scan, &[Expr]), vertices: (&Scan, &[Expr])) -> bool {
    let position = |scan: &Scan, e: &Expr| scan.position(*columns_in(e).first()?);
    let pairs = edges.1.iter().zip(vertices.1);
    let pairs = pairs.map(|(from, to)| position(edges.0, from).zip(position(vertices.0, to)));
    let Some(pairs) = pairs.collect::<Option<Vec<_>>>() else {
        return false;
    };
    // Such a trigger can skip a cascade, and so keep an edge whose vertex is deleted.
    let mut triggers = edges.0.collection.triggers.iter();
    if triggers.any(|trigger| trigger.timing == Timing::Before && trigger.is_per_row) {
        return false;
    }
    edges.0.collection.references.iter().any(|reference| {
        let mut own = reference.columns.iter().zip(&reference.to_columns);
        reference.to == vertices.0.collection.id
            && reference.timing == ReferenceTiming::Always
            && reference.is_valid
            && reference.columns.len() == pairs.len()
            && own.all(|(from, to)| pairs.contains(&(*from, *to)))
    })
}
