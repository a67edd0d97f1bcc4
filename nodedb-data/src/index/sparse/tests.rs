//! Indexes of sparse vectors against brute force, under random writes, page misses, short turns and restarts.

use std::collections::BTreeMap;
use std::task::Waker;

use nodedb_bridge::op::vector::SparseRank;
use nodedb_types::datatype::table::sparsevec::{SPARSEVEC, Sparse, from_elements};
use nodedb_types::{Value, row};
use proptest::prelude::*;

use super::*;
use crate::index::mix;
use crate::index::testing::{self, Driven};

type Rows = BTreeMap<u32, Value>;

/// Few different elements, so that there are ties, and some whose products overflow or vanish.
fn vector() -> impl Strategy<Value = Value> {
    let element = prop_oneof![6 => Just(0.0f32), 1 => Just(1.0), 1 => -9.0f32..9.0];
    let exponent = prop_oneof![8 => Just(0), 1 => -120..120];
    (prop::collection::vec(element, 12), exponent).prop_map(|(mut elements, exponent)| {
        elements.iter_mut().for_each(|x| *x *= 2f32.powi(exponent));
        from_elements(&elements).unwrap()
    })
}

/// A row, its new value, and the units of background work after the write.
fn writes(most: usize) -> impl Strategy<Value = Vec<(u32, Value, u32)>> {
    let value = prop_oneof![5 => vector(), 1 => Just(Value::Null)];
    prop::collection::vec((65_450u32..65_600, value, 1u32..90), 0..most)
}

fn encode(value: &Value) -> Vec<u8> {
    row::encode(std::slice::from_ref(value), &[SPARSEVEC]).unwrap()
}

fn put(index: &mut SparseVectors, rows: &mut Rows, (id, value, units): (u32, Value, u32)) {
    let row = encode(&value);
    index
        .write(
            Surrogate::new(id).unwrap(),
            None,
            Some(&RowView::new(&row).unwrap()),
        )
        .unwrap();
    index.maintenance(&Budget::new(units)).unwrap();
    rows.insert(id, value);
}

fn drive<T>(mut step: impl FnMut(&Turn<'_>) -> Poll<Result<T>>) -> T {
    loop {
        if let Poll::Ready(result) = step(&Turn {
            budget: &Budget::new(5),
            waker: Waker::noop(),
        }) {
            return result.unwrap();
        }
    }
}

fn is_consistent(index: &SparseVectors, rows: &Rows) -> bool {
    let (mut scan, mut hashes) = (SparseHashScan::default(), Hashes::new());
    drive(|turn| index.poll_hashes(&mut scan, &mut hashes, turn));
    for (id, value) in rows {
        let hash = index.row_hash(
            Surrogate::new(*id).unwrap(),
            &RowView::new(&encode(value)).unwrap(),
        );
        mix(&mut hashes, *id, hash.unwrap());
    }
    hashes.is_empty()
}

fn ranking(index: &SparseVectors, query: &Value) -> SparseRanking {
    let query = Sparse::of(query).unwrap().0.into();
    index
        .ranking(&IndexRank::Sparse(SparseRank {
            column: 0,
            metric: index.metric,
            query,
        }))
        .unwrap()
}

/// By score with NaN last, and then by row.
fn sorted(rows: impl Iterator<Item = (f64, u32)>) -> Vec<(u64, u32)> {
    let plain = |score: f64| {
        if score.is_nan() {
            f64::NAN
        } else {
            score + 0.0
        }
    };
    let mut rows: Vec<_> = rows.map(|(score, id)| (plain(score), id)).collect();
    rows.sort_by(|a, b| a.0.total_cmp(&b.0).then(a.1.cmp(&b.1)));
    rows.into_iter()
        .map(|(score, id)| (score.to_bits(), id))
        .collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(nodedb_testing::cases(64)))]

    #[test]
    fn ranking_equals_brute_force(
        before in writes(400),
        during in writes(60),
        query in vector(),
        metric in prop::sample::select(Metric::ALL.to_vec()),
        k in prop_oneof![4 => 1usize..12, 1 => Just(usize::MAX)],
    ) {
        let open = || SparseVectors::new(0, metric, testing::pages());
        let (mut index, mut rows) = (open(), Rows::new());
        before.into_iter().for_each(|write| put(&mut index, &mut rows, write));
        let saved = testing::write(&index.snapshot(), None, 50);
        index = testing::load(open(), &saved, 5).unwrap();
        prop_assert!(is_consistent(&index, &rows));

        let is_steady = |id: &u32| during.iter().all(|write| write.0 != *id);
        let allowed: RowSet = rows.keys().copied().filter(is_steady).collect();
        let mut want = sorted(allowed.iter().filter_map(|id| {
            let vector = Sparse::of(&rows[&id]).ok()?;
            Some((Sparse::of(&query).unwrap().distance(metric, vector).unwrap(), id))
        }));
        if let Some(&(kth, _)) = want.get(k - 1) {
            want.truncate(k + want[k..].iter().take_while(|row| row.0 == kth).count());
        }
        let (mut ranking, mut during) = (ranking(&index, &query), during.into_iter());
        let ranked = drive(|turn| {
            if let Some(write) = during.next() {
                put(&mut index, &mut rows, write);
            }
            index.poll_rank(&mut ranking, &allowed, k, turn)
        });
        prop_assert_eq!(sorted(ranked.rows.into_iter()), want);
        prop_assert!(is_consistent(&index, &rows));
        testing::write(&index.snapshot(), Some(&saved), 50);

        for id in rows.clone().into_keys() {
            put(&mut index, &mut rows, (id, Value::Null, 1));
        }
        while index.maintenance(&Budget::new(500)).unwrap() {}
        prop_assert_eq!(index.pages.count(), 0);
    }
}

#[test]
fn few_rows_are_scored_and_damage_is_found() {
    let vector = |id: u32| {
        let element = |at: u32| (id * (at + 3) * 7919 % 1009).saturating_sub(800) as f32;
        from_elements(&(0..40).map(element).collect::<Vec<_>>()).unwrap()
    };
    for metric in Metric::ALL {
        let open = || SparseVectors::new(0, metric, testing::resident_pages());
        let (mut index, mut rows) = (open(), Rows::new());
        (1..=600).for_each(|id| put(&mut index, &mut rows, (id, vector(id), 5000)));
        let (mut ranking, allowed) = (ranking(&index, &vector(700)), (1..=600).collect());
        let ranked = drive(|turn| index.poll_rank(&mut ranking, &allowed, 3, turn));
        assert!(ranked.seen == 600 && ranked.scored < 60, "{ranked:?}");
        testing::refuses_damage(open, &testing::write(&index.snapshot(), None, 500));
        index.runs.pop();
        assert!(!is_consistent(&index, &rows));
    }
}
