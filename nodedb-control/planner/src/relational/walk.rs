//! Plans the walks of graph patterns ([`Walk`]).
//!
//! 1. [`drop_vertex_checks`] removes the lookups of vertices that a foreign key proves.
//! 2. The binder joins a walk with the rows of its two ends. [`lift_projection`] brings the joins around `GRAPH_TABLE`
//!    together with these, so that they can narrow an end.
//! 3. When all conditions are in place, [`seed`] shares the rows of the more selective end and makes them the start of
//!    the walk. If both ends are selective the walk gets both, and compares their real sizes.
//! 4. [`drop_end_joins`] removes the join with a vertex that gives only its key, if a foreign key proves that it exists.

use std::collections::{BTreeMap, BTreeSet};

use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::rel::walk::{Seed, Walk, WalkEnd};
use nodedb_expr::rel::{JoinKind, Rel};

use super::graph::{Graph, Named, any_scan, filter, join, kept, one_row, visible};
use super::{Wanted, join_order, of_inputs};

/// The second end is read first, too, if it has no more rows than this, or than [`SECOND_END_FACTOR`] times the first.
const SECOND_END_ROWS: f64 = 1000.0;
const SECOND_END_FACTOR: f64 = 8.0;
/// Or if it has this share of its table, and knowing it can end a long search early.
const SECOND_END_SHARE: f64 = 1.0 / 16.0;

fn is_open(walk: &Walk) -> bool {
    walk.seeds.is_empty()
}

/// Removes from graph walks the vertex lookups that foreign keys make redundant. Call it only if the foreign keys hold in
/// the statement's snapshot.
pub(super) fn drop_vertex_checks(graph: &mut Graph) {
    fn drop_in(rel: &mut Rel) {
        if let Rel::Walk(walk) = rel {
            walk.trust_foreign_keys();
        }
        rel.inputs_mut().into_iter().for_each(drop_in);
    }
    let parts = graph.parts.iter_mut().map(|part| &mut part.rel);
    parts.chain([&mut graph.root]).for_each(drop_in);
}

/// Pulls a projection over a graph walk above the join of `relations`. Returns their cross product with the projection on
/// top, or `None` if no relation is such a projection.
pub(super) fn lift_projection(relations: &mut Vec<Rel>) -> Option<Rel> {
    // A view of vertices stays below the walks that start from its columns.
    let is_end = |at: usize| {
        let starts_here = |walk: &Walk| walk.ends.iter().any(|end| has_end(&relations[at], end));
        let mut others = relations.iter().enumerate().filter(|other| other.0 != at);
        others.any(|(_, other)| other.joined_walk(&starts_here).is_some())
    };
    let hides_walk = |(at, rel): (usize, &Rel)| {
        matches!(rel, Rel::Project { .. })
            && rel.joined_walk(&is_open).is_some()
            && !rel.is_volatile()
            && !is_end(at)
    };
    let at = relations.iter().enumerate().position(hides_walk)?;
    let Rel::Project {
        mut input,
        mut expressions,
    } = relations.remove(at)
    else {
        return None;
    };
    for other in relations.drain(..) {
        expressions.extend(kept(&visible(&other)));
        *input = join(JoinKind::Inner, *input, other, Vec::new());
    }
    Some(Rel::Project { input, expressions })
}

/// The walk that a relation is, apart from conditions on its paths.
fn walk_of(rel: &mut Rel) -> Option<&mut Walk> {
    match rel {
        Rel::Walk(walk) => Some(walk),
        Rel::Filter { input, .. } => walk_of(input),
        _ => None,
    }
}

/// Relations of inner joins, and the conditions between them.
struct Joins<'g> {
    graph: &'g mut Graph,
    relations: Vec<Rel>,
    terms: &'g mut Vec<Expr>,
}

/// Positions among [`Joins::relations`].
struct Owners {
    of_columns: BTreeMap<ColumnId, usize>,
    /// For each condition, the relations that it refers to. `None` if it refers to anything else.
    of_terms: Vec<Option<BTreeSet<usize>>>,
}

/// Relations whose join has the rows of an end.
struct Candidate {
    members: BTreeSet<usize>,
    rows: f64,
    /// The rows of the end's table.
    rows_in_all: f64,
}

/// Chooses, for each graph walk, the input of an inner join that supplies its start vertices (seeds). Joins the walk with
/// that input.
pub(super) fn seed(graph: &mut Graph, mut relations: Vec<Rel>, terms: &mut Vec<Expr>) -> Vec<Rel> {
    let open = |rel: &mut Rel| walk_of(rel).is_some_and(|walk| is_open(walk));
    let mut walks: Vec<Rel> = relations.extract_if(.., open).collect();
    let mut joins = Joins {
        graph,
        relations,
        terms,
    };
    while let Some((at, side, first)) = joins.best_start(&mut walks) {
        let walk = joins.seeded(walks.remove(at), side, &first);
        joins.relations.push(walk);
    }
    joins.relations.extend(walks);
    joins.relations
}

impl Joins<'_> {
    /// The walk and the end with the fewest rows.
    fn best_start(&self, walks: &mut [Rel]) -> Option<(usize, usize, Candidate)> {
        let (mut all, owners) = (Vec::new(), self.owners());
        for (at, walk) in walks.iter_mut().enumerate() {
            for (side, end) in walk_of(walk)?.ends.iter().enumerate() {
                all.extend(self.candidate(end, &owners).map(|found| (at, side, found)));
            }
        }
        all.into_iter().min_by(|a, b| a.2.rows.total_cmp(&b.2.rows))
    }

    fn owners(&self) -> Owners {
        let mut of_columns = BTreeMap::new();
        for (at, rel) in self.relations.iter().enumerate().rev() {
            of_columns.extend(visible(rel).into_iter().map(|(id, _)| (id, at)));
        }
        let of_terms = self.terms.iter().map(|term| {
            let mut used = Named::new();
            self.graph.used(term, &mut used);
            used.keys().map(|id| of_columns.get(id).copied()).collect()
        });
        Owners {
            of_terms: of_terms.collect(),
            of_columns,
        }
    }

    /// The relation of an end, with those that equalities connect it to unless they multiply its rows.
    fn candidate(&self, end: &WalkEnd, owners: &Owners) -> Option<Candidate> {
        let (first, _) = end.key.iter().flat_map(Expr::columns).next()?;
        let own = *owners.of_columns.get(&first)?;
        has_end(&self.relations[own], end).then_some(())?;
        let terms = self.terms.iter().zip(&owners.of_terms);
        let terms = terms.filter_map(|(term, of)| Some((term, of.as_ref()?)));
        let is_equality = |e: &Expr| matches!(e, Expr::Compare(CompareOp::Eq, ..) | Expr::Same(..));
        let links = terms.clone().filter(|(term, _)| is_equality(term));
        let mut links: Vec<_> = links.map(|(_, of)| of).collect();
        let mut members = BTreeSet::from([own]);
        while let Some(at) = links.iter().position(|link| !link.is_disjoint(&members)) {
            members.extend(links.swap_remove(at));
        }
        let size = |at: &usize| self.graph.size(&self.relations[*at]);
        let terms = terms.filter(|(_, of)| of.is_subset(&members));
        let terms = terms.map(|(term, _)| term.clone()).collect();
        let copies = members.iter().map(|at| self.relations[*at].clone());
        let joined = join_order::joins(self.graph, copies.collect(), terms);
        let mut rows = self.graph.size(&joined);
        if rows > 2.0 * size(&own) {
            (members, rows) = (BTreeSet::from([own]), size(&own));
        }
        let mut table = &self.relations[own];
        while let Some(input) = table.inputs().first() {
            table = input;
        }
        Some(Candidate {
            // Estimates of joins are high where the keys of a side are unknown.
            rows: members.iter().map(size).fold(rows, f64::min),
            rows_in_all: self.graph.size(table),
            members,
        })
    }

    /// Takes out the conditions that refer only to these relations.
    fn terms_of(&mut self, relations: &[Rel]) -> Vec<Expr> {
        let graph = &*self.graph;
        let shown: Named = relations.iter().flat_map(visible).collect();
        let is_within = |term: &mut Expr| {
            let mut used = Named::new();
            graph.used(term, &mut used);
            used.keys().all(|id| shown.contains_key(id))
        };
        self.terms.extract_if(.., is_within).collect()
    }

    /// Joins the relations of a candidate into a shared part, and makes it a seed for the ends that it has.
    fn share(&mut self, candidate: &Candidate, walk: &mut Walk) -> Rel {
        let members = candidate.members.iter().rev();
        let members: Vec<Rel> = members.map(|at| self.relations.remove(*at)).collect();
        let terms = self.terms_of(&members);
        let joined = join_order::joins(self.graph, members, terms);
        let part = self.graph.share_planned(joined);
        let rows = self.graph.read(part);
        let (mut keys, mut expressions) = ([Vec::new(), Vec::new()], Vec::new());
        for (end, ids) in walk.ends.iter().zip(&mut keys) {
            for key in end.key.iter().filter(|_| has_end(&rows, end)) {
                let id = self.graph.fresh();
                ids.push(id);
                expressions.push((id, key.clone()));
            }
        }
        let input = Box::new(rows.clone());
        let rel = Rel::Project { input, expressions };
        walk.seeds.push(Seed { rel, keys });
        rows
    }

    fn seeded(&mut self, mut rel: Rel, side: usize, first: &Candidate) -> Rel {
        let Some(walk) = walk_of(&mut rel) else {
            return rel;
        };
        let mut shared = vec![self.share(first, walk)];
        let is_long = walk.selector.is_some() || walk.max.is_none();
        let is_selective = |second: &Candidate| {
            second.rows < second.rows_in_all
                && (second.rows <= SECOND_END_ROWS.max(SECOND_END_FACTOR * first.rows)
                    || is_long && second.rows <= SECOND_END_SHARE * second.rows_in_all)
        };
        let second = self.candidate(&walk.ends[1 - side], &self.owners());
        if let Some(second) = second.filter(is_selective) {
            shared.push(self.share(&second, walk));
        }
        for rows in shared {
            let sides = [rel, rows];
            let on = self.terms_of(&sides);
            let [paths, rows] = sides;
            rel = join(JoinKind::Inner, paths, rows, on);
        }
        rel
    }
}

fn shows(rel: &Rel, column: ColumnId) -> bool {
    visible(rel).iter().any(|(id, _)| *id == column)
}

fn has_end(rel: &Rel, end: &WalkEnd) -> bool {
    let mut columns = end.key.iter().flat_map(Expr::columns);
    columns.all(|(id, _)| shows(rel, id))
}

/// Removes joins whose only purpose is to check that the vertex at the end of a walk or an edge exists. Call it only if the
/// foreign keys hold in the statement's snapshot.
pub(super) fn drop_end_joins(graph: &mut Graph) {
    let parts = graph.parts.iter_mut().map(|part| &mut part.rel);
    let has_references = |rel: &&mut Rel| any_scan(rel, &|scan| !scan.hints.references.is_empty());
    for rel in parts.chain([&mut graph.root]).filter(has_references) {
        let wanted = visible(rel).into_iter().map(|(id, _)| id).collect();
        drop_in_tree(rel, &wanted);
    }
}

fn drop_in_tree(rel: &mut Rel, wanted: &Wanted) {
    if let Rel::Join {
        kind: JoinKind::Inner,
        left,
        right,
        on,
    } = rel
    {
        let found = match proven_end(left, right, on, wanted) {
            Some(found) => Some((left, found)),
            None => proven_end(right, left, on, wanted).map(|found| (right, found)),
        };
        if let Some((paths, (key, others))) = found {
            let input = Box::new(std::mem::replace(&mut **paths, one_row()));
            let expressions = kept(&visible(&input)).into_iter().chain(key).collect();
            *rel = filter(Rel::Project { input, expressions }, others);
        }
    }
    let inner = of_inputs(rel, wanted);
    for (input, wanted) in rel.inputs_mut().into_iter().zip(&inner) {
        drop_in_tree(input, wanted);
    }
}

/// The key columns of a vertex as expressions over a walk or an edge, and the conditions that remain of their join.
type Replacement = (Vec<(ColumnId, Expr)>, Vec<Expr>);

/// What replaces the join of `paths` with `table`, if that is a whole table of which only a proven key is needed.
fn proven_end(paths: &Rel, table: &Rel, on: &Expr, wanted: &Wanted) -> Option<Replacement> {
    let Rel::Scan(scan) = table else {
        return None;
    };
    scan.hints.references.iter().find_map(|reference| {
        let ((links, mut others), key) = (
            reference.split_links(on.clone().conjuncts())?,
            reference.key(),
        );
        others.extend(links.into_iter().filter(|_| reference.is_nullable));
        let mut needed = wanted.clone();
        needed.extend(others.iter().flat_map(Expr::columns).map(|(id, _)| id));
        needed.retain(|id| shows(table, *id) && key.iter().all(|(own, _)| own != id));
        // A runtime filter would not pass a narrowing cast on its way to the scan of an edge.
        let is_cheaper = paths.has_walk() || key.iter().all(|(_, e)| e.as_column().is_some());
        (needed.is_empty() && is_cheaper).then_some((key, others))
    })
}
