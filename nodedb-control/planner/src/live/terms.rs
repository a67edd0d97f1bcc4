//! Turns the conditions on a scan into clauses that the event plane can index: equality, ranges, words and areas.
//!
//! A row for which a condition is true satisfies its clause. A condition that has no such clause is left out, which
//! only admits more rows. No index on the table is needed.

use nodedb_bridge::live::{Clause, Dimension, Region, Term};
use nodedb_bridge::op::text::compiled::{self, Leaf, Node};
use nodedb_bridge::op::{Argument, Call, ordered};
use nodedb_expr::expr::Expr;
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::rel::Scan;
use nodedb_types::geo::ewkb;
use nodedb_types::geo::geography::Circle;
use nodedb_types::geo::relate::Relation;
use nodedb_types::limits::LIVE_TERMS_MAX;
use nodedb_types::{DataType, Value, key, threshold};

use super::rows::TextTest;
use crate::access::call_of;
use crate::access::expression_index::IndexedExpressions;

/// Clauses of one scan that the event plane chooses from.
const CLAUSES_MAX: usize = 8;
/// A box in the plane is widened by this part of its coordinates, to cover rounding.
const MARGIN: f64 = 1e-9;

/// Converts a scan's conditions, which must all be true, into clauses that the event plane can index. The clauses that tend
/// to be more selective come first.
pub(super) fn clauses(scan: &Scan, conditions: &[Expr]) -> Vec<Clause> {
    let indexed = IndexedExpressions::of(scan, &[]);
    let conditions: Vec<_> = conditions.iter().map(|e| indexed.term(e.clone())).collect();
    let mut all = of_all(scan, &conditions);
    all.truncate(CLAUSES_MAX);
    all
}

fn of_all(scan: &Scan, conditions: &[Expr]) -> Vec<Clause> {
    let mut all: Vec<Clause> = Vec::new();
    for clause in conditions.iter().flat_map(|e| of_condition(scan, e)) {
        let is_merged = all
            .iter_mut()
            .take(CLAUSES_MAX)
            .any(|known| intersect(known, &clause));
        if !is_merged && clause.len() <= threshold(LIVE_TERMS_MAX, 1) {
            all.push(clause);
        }
    }
    let is_range = |term: &Term| matches!(term.dimension, Dimension::Order(..));
    all.sort_by_key(|clause| clause.iter().any(is_range));
    all
}

/// Narrows a range by another range of the same column. Returns whether both are such ranges.
fn intersect(known: &mut Clause, other: &Clause) -> bool {
    if let ([known], [other]) = (&mut known[..], &other[..])
        && matches!(known.dimension, Dimension::Order(..))
        && known.dimension == other.dimension
        && let (Region::Interval(a, b), Region::Interval(c, d)) = (known.region, other.region)
    {
        known.region = Region::Interval(a.max(c), b.min(d));
        return true;
    }
    false
}

/// One clause for alternatives, if each of them has one.
fn either(alternatives: impl Iterator<Item = Vec<Clause>>) -> Vec<Clause> {
    let firsts: Option<Vec<Clause>> = alternatives.map(|all| all.into_iter().next()).collect();
    Vec::from_iter(firsts.map(|firsts| firsts.concat()))
}

fn of_condition(scan: &Scan, e: &Expr) -> Vec<Clause> {
    match e {
        Expr::Constant(Value::Bool(false) | Value::Null, _) => vec![Vec::new()],
        Expr::And(terms) => of_all(scan, terms),
        Expr::Or(terms) => either(terms.iter().map(|term| of_condition(scan, term))),
        Expr::Column { id, .. } => {
            let extra = scan.extras.iter().find(|extra| extra.column == *id);
            let test = extra.and_then(|extra| TextTest::new(scan, extra).ok().flatten());
            test.map_or_else(Vec::new, |test| of_text(&test, &test.query.node))
        }
        _ => {
            let call = as_dwithin(scan, e).or_else(|| call_of(scan, e));
            let clause =
                call.and_then(|call| of_values(scan, &call).or_else(|| of_shape(scan, &call)));
            Vec::from_iter(clause)
        }
    }
}

fn of_text(test: &TextTest, node: &Node) -> Vec<Clause> {
    let (columns, analyzer) = (&test.columns, &test.analyzer);
    let word = |at: usize| match &test.query.terms[at] {
        compiled::Term::Stem(stem) => Some(vec![Term::stem(columns, analyzer, stem)]),
        compiled::Term::Prefix(prefix) => Some(vec![Term::prefix(columns, analyzer, prefix)]),
        compiled::Term::Fuzzy(_) => None,
    };
    match node {
        Node::Nothing => vec![Vec::new()],
        Node::Leaf(Leaf::Term(at)) => Vec::from_iter(word(*at)),
        Node::Leaf(Leaf::Phrase(at)) => {
            let words = test.query.phrases[*at].words.iter();
            words.filter_map(|(_, at)| word(*at)).collect()
        }
        Node::And(nodes) => nodes.iter().flat_map(|node| of_text(test, node)).collect(),
        Node::Or(nodes) => either(nodes.iter().map(|node| of_text(test, node))),
        Node::Not(_) => Vec::new(),
    }
}

fn of_values(scan: &Scan, call: &Call) -> Option<Clause> {
    let Some(&Argument::Column(column)) = call.arguments.first() else {
        return None;
    };
    let data_type = scan.collection.columns[column].data_type;
    // The definition of a user's type may be gone before the event plane has removed the term.
    if !key::is_key_type(&data_type) || data_type.needs_definition() {
        return None;
    }
    let equal = |value| Term::equal(column, data_type, value);
    match &ordered::of_column(&scan.collection, column, call)? {
        ordered::Op::In(values) => values.iter().map(equal).collect(),
        ordered::Op::IsNull => Some(vec![equal(&Value::Null)?]),
        ordered::Op::Range { low, high } => Some(vec![Term::range(column, data_type, low, high)?]),
        ordered::Op::Listed(_) | ordered::Op::Leading(_) => None,
    }
}

/// `ST_Distance(a, b) < r` as `ST_DWithin(a, b, r)`.
fn as_dwithin(scan: &Scan, e: &Expr) -> Option<Call> {
    let Expr::Compare(CompareOp::Lt | CompareOp::LtEq, distance, radius) = e else {
        return None;
    };
    let mut call = call_of(scan, distance)?;
    call.arguments
        .push(Argument::Constant(radius.constant()?.clone()));
    (call.name == "st_distance").then(|| Call {
        name: "st_dwithin".to_owned(),
        ..call
    })
}

fn of_shape(scan: &Scan, call: &Call) -> Option<Clause> {
    let ([
        Argument::Column(column),
        Argument::Constant(shape),
        rest @ ..,
    ]
    | [
        Argument::Constant(shape),
        Argument::Column(column),
        rest @ ..,
    ]) = &call.arguments[..]
    else {
        return None;
    };
    let radius = match (call.name.as_str(), rest) {
        ("st_dwithin", [Argument::Constant(Value::Float8(radius))]) if *radius >= 0.0 => *radius,
        (name, []) if Relation::named(name)? != Relation::Disjoint => 0.0,
        _ => return None,
    };
    let (dimension, boxes) = match (scan.collection.columns[*column].data_type, shape) {
        (DataType::Geography(_), Value::Geography(shape)) => {
            let (lon, lat) = ewkb::point_of(shape)?;
            (
                Dimension::Globe(*column),
                Circle::new(lon, lat, radius).ok()?.boxes(),
            )
        }
        (DataType::Geometry(_), Value::Geometry(shape)) => {
            let [x0, y0, x1, y1] = ewkb::bbox(shape)?;
            let size = [x0, y0, x1, y1]
                .into_iter()
                .fold(radius, |most, at| most.max(at.abs()));
            let reach = radius + size * MARGIN;
            let bounds = [x0 - reach, y0 - reach, x1 + reach, y1 + reach];
            (Dimension::Plane(*column), vec![bounds])
        }
        _ => return None,
    };
    let term = |bounds: [f64; 4]| {
        bounds.iter().all(|at| at.is_finite()).then(|| Term {
            dimension: dimension.clone(),
            region: Region::Area(bounds),
        })
    };
    boxes.into_iter().map(term).collect()
}
