//! Rankings by distance against measuring every row.

use std::cell::RefCell;

use nodedb_bridge::op::spatial::Rank;
use nodedb_types::geo::{Geometry, geography, planar};
use proptest::prelude::*;

use super::tests::{
    Rows, Step, drive, encode, geometry, odd, put, spatial_value, step, take, value,
};
use super::*;
use crate::index::testing::{self, Driven};
use crate::pace::UNITS_PER_TURN;

fn rank(shape: &Geometry, is_geodetic: bool, is_column_first: bool) -> IndexRank {
    IndexRank::Spatial(Rank {
        shape: value(shape, is_geodetic),
        is_column_first,
    })
}

/// By the functions of SQL.
fn distance(spatial_value: &Geometry, shape: &Geometry, case: &Case) -> Result<Option<f64>> {
    let (a, b) = if case.is_column_first {
        (spatial_value, shape)
    } else {
        (shape, spatial_value)
    };
    if case.is_geodetic {
        geography::distance(a, b)
    } else {
        planar::distance(a, b)
    }
}

#[derive(Clone, Debug)]
struct Case {
    is_geodetic: bool,
    is_column_first: bool,
    before: Vec<Step>,
    odd: Vec<(u32, Geometry)>,
    during: Vec<Step>,
    shape: Geometry,
    /// Every so many rows are allowed.
    allowed: usize,
    k: usize,
    /// The ranking is confined to the distance of the row at this position in the order.
    confined: Option<usize>,
    few: u64,
    units: u32,
}

fn case() -> impl Strategy<Value = Case> {
    any::<bool>().prop_flat_map(|is_geodetic| {
        let odd_rows = prop::collection::vec((1u32..300, odd(is_geodetic)), 0..3);
        let steps = |n| prop::collection::vec(step(is_geodetic), n);
        let shape = prop_oneof![9 => spatial_value(is_geodetic), 1 => odd(is_geodetic)];
        let rows = (
            steps(0..400),
            prop_oneof![5 => Just(Vec::new()), 1 => odd_rows],
        );
        let wanted = (prop_oneof![3 => Just(1usize), 1 => 2usize..30], 1usize..30);
        let confined = prop::option::weighted(0.3, 0usize..40);
        let limits = (confined, prop_oneof![4 => Just(0), 1 => Just(ranking::FEW)]);
        let units = prop_oneof![Just(1u32), 2u32..50, Just(10_000)];
        (
            any::<bool>(),
            rows,
            steps(0..60),
            shape,
            wanted,
            limits,
            units,
        )
            .prop_map(
                move |(is_column_first, rows, during, shape, wanted, limits, units)| Case {
                    is_geodetic,
                    is_column_first,
                    before: rows.0,
                    odd: rows.1,
                    during,
                    shape,
                    allowed: wanted.0,
                    k: wanted.1,
                    confined: limits.0,
                    few: limits.1,
                    units,
                },
            )
    })
}

fn ranking_equals_measuring_all(case: Case) {
    let mut index = SpatialIndex::new(1, case.is_geodetic, 4, testing::pages());
    let mut rows = Rows::new();
    for step in case.before.clone() {
        take(&mut index, &mut rows, step);
    }
    for (id, spatial_value) in case.odd.clone() {
        put(&mut index, &mut rows, id, Some(Some(spatial_value)));
    }
    let allowed: RowSet = rows.keys().copied().step_by(case.allowed).collect();
    let mut measured = Vec::new();
    let mut failures = Vec::new();
    for (id, spatial_value) in rows.iter().filter(|(id, _)| allowed.contains(**id)) {
        match spatial_value
            .as_ref()
            .map(|spatial_value| distance(spatial_value, &case.shape, &case))
        {
            None | Some(Ok(None)) => {}
            Some(Ok(Some(distance))) => measured.push((distance, *id)),
            Some(Err(why)) => failures.push(why.code()),
        }
    }
    measured.sort_by(|a, b| a.partial_cmp(b).unwrap());

    let wanted = rank(&case.shape, case.is_geodetic, case.is_column_first);
    let mut ranking = index.ranking(&wanted).unwrap();
    ranking.few = case.few;
    for (id, spatial_value) in &rows {
        let row = encode(spatial_value.as_ref(), case.is_geodetic);
        let score = index.score(&ranking, &RowView::new(&row).unwrap());
        let expected = spatial_value
            .as_ref()
            .map(|spatial_value| distance(spatial_value, &case.shape, &case));
        assert_eq!(score, expected.transpose().map(Option::flatten), "{id}");
    }
    let confined = case
        .confined
        .and_then(|at| measured.get(at))
        .map(|(d, _)| *d);
    if let Some(distance) = confined {
        index.confine(&mut ranking, distance);
    }
    let index = RefCell::new(index);
    let mut during = case.during.clone().into_iter();
    let between = || match during.next() {
        Some(Step::Put(id, _) | Step::Delete(id)) if allowed.contains(id) => {}
        Some(step) => take(&mut index.borrow_mut(), &mut rows, step),
        None => {}
    };
    let poll = |turn: &Turn<'_>| {
        index
            .borrow()
            .poll_rank(&mut ranking, &allowed, case.k, turn)
    };
    let ranked = drive(case.units, poll, between);
    if !failures.is_empty() {
        // Which row is measured first is free.
        assert!(failures.contains(&ranked.unwrap_err().code()));
        return;
    }
    let mut found = ranked.unwrap().rows;
    assert!(found.is_sorted_by(|a, b| a.0 <= b.0));
    found.sort_by(|a, b| a.partial_cmp(b).unwrap());
    let last = measured.get(case.k - 1).map(|(distance, _)| *distance);
    let is_wanted = |d: f64| last.is_none_or(|last| d <= last) && confined.is_none_or(|c| d <= c);
    measured.retain(|(distance, _)| is_wanted(*distance));
    assert_eq!(found, measured);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(nodedb_testing::cases(400)))]

    /// Tails of four entries and many small runs; turns of any size; changes between turns.
    #[test]
    fn rankings_equal_measuring_all(case in case()) {
        ranking_equals_measuring_all(case);
    }
}

/// Many points: few are measured, no turn is overdrawn, and few or far rows are not searched for.
#[test]
fn the_nearest_of_many_points() {
    let mut index = SpatialIndex::new(1, true, tree::TAIL_MAX, testing::pages());
    let mut rows = Rows::new();
    let mut state = 1u64;
    let mut unit = || {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (state >> 11) as f64 / (1u64 << 53) as f64
    };
    for id in 1..=20_000 {
        let spatial_value =
            Geometry::point(unit() * 360.0 - 180.0, unit() * 180.0 - 90.0, 4326).unwrap();
        put(&mut index, &mut rows, id, Some(Some(spatial_value)));
    }
    while index.maintenance(&Budget::new(UNITS_PER_TURN)).unwrap() {}
    let centre = geometry("POINT(179.9 10)").into_geography().unwrap();
    let mut measured: Vec<(f64, u32)> = rows
        .iter()
        .map(|(id, spatial_value)| {
            let spatial_value = spatial_value.as_ref().unwrap();
            (
                geography::distance(spatial_value, &centre)
                    .unwrap()
                    .unwrap(),
                *id,
            )
        })
        .collect();
    measured.sort_by(|a, b| a.partial_cmp(b).unwrap());
    let all: RowSet = rows.keys().copied().collect();
    let far: RowSet = measured[19_000..].iter().map(|(_, id)| *id).collect();
    for (allowed, how, scored_max) in [(&all, "search", 20), (&far, "scan", 500)] {
        let mut ranking = index.ranking(&rank(&centre, true, true)).unwrap();
        let mut spent = 0;
        let poll = |turn: &Turn<'_>| {
            let before = turn.budget.left();
            let polled = index.poll_rank(&mut ranking, allowed, 10, turn);
            assert!(turn.budget.overdrawn() < 300);
            spent += before - turn.budget.left();
            polled
        };
        let ranked = drive(UNITS_PER_TURN, poll, || {}).unwrap();
        let expected = measured.iter().filter(|(_, id)| allowed.contains(*id));
        assert!(ranked.rows.iter().eq(expected.take(10)));
        assert_eq!((ranked.how, ranked.seen), (how, allowed.len()));
        assert!(ranked.scored <= scored_max, "{}", ranked.scored);
        assert!(spent < 12_000, "{spent}");
    }
}
