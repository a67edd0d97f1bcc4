//! Snapshots of spatial indexes: they are saved during random writes, loaded and compared.

use std::collections::BTreeSet;

use nodedb_bridge::op::spatial::Op;
use nodedb_types::geo::Geometry;
use proptest::prelude::*;

use super::tests::{
    Rows, Step, block_set, brute_force, check_hashes, drive, id, odd, op, put, step, take,
};
use super::*;
use crate::index::testing::{self, Driven};

fn answers_equal_brute_force(index: &SpatialIndex, rows: &Rows, ops: &[Op]) {
    for op in ops {
        let Ok(mut source) = index.source(&IndexOp::Spatial(op.clone())) else {
            continue;
        };
        for block in [0, 1, u16::MAX] {
            let of_block = rows.keys().filter(|id| (**id >> 16) as u16 == block);
            let of_block: BTreeSet<u32> = of_block.copied().collect();
            let poll = |turn: &Turn<'_>| index.poll_block(&mut source, block, None, turn);
            match (drive(1000, poll, || {}), brute_force(rows, op, &of_block)) {
                (Ok(truth), Ok((yes, unknown))) => {
                    assert_eq!(truth.yes, block_set(&yes, block));
                    assert_eq!(truth.unknown, block_set(&unknown, block));
                }
                (got, want) => assert_eq!(got.is_err(), want.is_err()),
            }
        }
    }
}

#[derive(Clone, Debug)]
struct Case {
    is_geodetic: bool,
    load: Vec<Step>,
    odd: Vec<(u32, Geometry)>,
    more: Vec<Step>,
    rest: Vec<Step>,
    ops: Vec<Op>,
    units: u32,
}

fn case() -> impl Strategy<Value = Case> {
    any::<bool>().prop_flat_map(|is_geodetic| {
        let steps = |n| prop::collection::vec(step(is_geodetic), n);
        let odd_rows = prop::collection::vec((id(), odd(is_geodetic)), 0..3);
        let ops = prop::collection::vec(op(is_geodetic), 1..4);
        let units = prop_oneof![Just(1u32), 2u32..50, Just(10_000)];
        (
            steps(0..150),
            odd_rows,
            steps(0..20),
            steps(0..40),
            ops,
            units,
        )
            .prop_map(move |(load, odd, more, rest, ops, units)| Case {
                is_geodetic,
                load,
                odd,
                more,
                rest,
                ops,
                units,
            })
    })
}

fn filled(case: &Case) -> (SpatialIndex, Rows) {
    let (mut index, mut rows) = (
        SpatialIndex::new(1, case.is_geodetic, 4, testing::pages()),
        Rows::new(),
    );
    let load = case.load.iter().cloned();
    load.for_each(|step| take(&mut index, &mut rows, step));
    for (id, spatial_value) in &case.odd {
        put(
            &mut index,
            &mut rows,
            *id,
            Some(Some(spatial_value.clone())),
        );
    }
    (index, rows)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(nodedb_testing::cases(80)))]

    #[test]
    fn a_saved_index_comes_back(case in case()) {
        let (mut live, mut rows) = filled(&case);
        let units = case.units;
        let first = testing::write(&live.snapshot(), None, units);
        case.more.into_iter().for_each(|step| take(&mut live, &mut rows, step));
        let saved = live.snapshot();
        let mut known = rows.clone();
        case.rest.iter().cloned().for_each(|step| take(&mut live, &mut rows, step));
        let snapshot = testing::write(&saved, Some(&first), units);

        let open = SpatialIndex::new(1, case.is_geodetic, 4, testing::pages());
        let mut loaded = testing::load(open, &snapshot, units).unwrap();
        let again = loaded.snapshot();
        prop_assert_eq!(&testing::write(&again, Some(&snapshot), units), &snapshot);
        drop(again);
        check_hashes(&loaded, &known, units);
        answers_equal_brute_force(&loaded, &known, &case.ops);
        case.rest.into_iter().for_each(|step| take(&mut loaded, &mut known, step));
        for index in [&mut live, &mut loaded] {
            while index.maintenance(&Budget::new(units)).unwrap() {}
            check_hashes(index, &rows, units);
            answers_equal_brute_force(index, &rows, &case.ops);
        }
        for id in rows.keys().copied().collect::<Vec<_>>() {
            take(&mut loaded, &mut rows, Step::Delete(id));
        }
        prop_assert_eq!(loaded.store.len(), 0);
        while loaded.maintenance(&Budget::new(units)).unwrap() {}
        prop_assert_eq!(loaded.pages.count(), loaded.tree.runs().len(), "few stale entries are left");
    }

    #[test]
    fn damaged_snapshots_are_refused(case in case()) {
        let (mut index, _) = filled(&case);
        let snapshot = testing::write(&index.snapshot(), None, 10_000);
        testing::refuses_damage(|| SpatialIndex::new(1, case.is_geodetic, 4, testing::pages()), &snapshot);
    }
}

#[test]
fn a_row_changes_one_page() {
    let (mut index, mut rows) = (SpatialIndex::new(1, true, 4, testing::pages()), Rows::new());
    let point = |n: u32| Some(Geometry::point(f64::from(n % 170), 1.0, 4326).unwrap());
    for n in 0..9 {
        take(&mut index, &mut rows, Step::Put(1 + n * 600, point(n)));
    }
    let first = testing::write(&index.snapshot(), None, 100);
    assert_eq!(first.pages.len(), 7, "five chunks and two runs");
    take(&mut index, &mut rows, Step::Put(1, point(77)));
    let second = testing::write(&index.snapshot(), Some(&first), 100);
    assert_eq!(testing::new_pages(&second, &first), 1);
    // The only row of a chunk has NULL now.
    take(&mut index, &mut rows, Step::Put(3601, None));
    assert_eq!(index.pages.count(), 6);
}
