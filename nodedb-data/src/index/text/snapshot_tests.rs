//! Snapshots of the full-text index: they are saved during random writes, loaded and compared.

use nodedb_bridge::op::text::Op;
use proptest::prelude::*;

use super::tests::{
    Model, Oracle, Text, analyzer, filled, finish, finish_merges, large, limits, of_rows, open,
    queries, write, writes,
};
use super::*;
use crate::index::testing::{self, Driven};
use crate::pace::UNITS_PER_TURN;

fn hashes(index: &mut FullText) -> Hashes {
    let (mut hash_scan, mut hashes) = (TextHashScan::default(), Hashes::new());
    finish(
        index,
        1000,
        |index, turn| index.poll_hashes(&mut hash_scan, &mut hashes, turn),
        |_| {},
    );
    hashes
}

fn answers_equal_a_scan(index: &mut FullText, model: &Model, queries: &[Query]) {
    let oracle = Oracle {
        analyzer: analyzer("english"),
    };
    for query in queries {
        let query = Arc::new(query.clone());
        let op = IndexOp::Text(Op {
            query: query.clone(),
        });
        let mut source = index.source(&op).unwrap();
        for block in 0..3u16 {
            let truth = finish(
                index,
                1000,
                |index, turn| index.poll_block(&mut source, block, None, turn),
                |_| {},
            );
            let of_block = |value: Option<bool>| -> BlockSet {
                let rows = model.iter().filter(|(id, _)| (**id >> 16) as u16 == block);
                let rows = rows.filter(|(_, text)| oracle.holds(&query, text) == value);
                rows.map(|(id, _)| *id as u16).collect()
            };
            assert_eq!(truth.yes, of_block(Some(true)));
            assert_eq!(truth.unknown, of_block(None));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(nodedb_testing::cases(120)))]

    #[test]
    fn a_saved_index_comes_back(
        limits in limits(),
        load in writes(40),
        more in writes(12),
        rest in writes(12),
        work in prop::collection::vec(1u32..200, 0..4),
        queries in prop::collection::vec(queries(), 1..4),
        merges in any::<bool>(),
        units in prop_oneof![Just(1u32), 1u32..60, Just(10_000)],
    ) {
        let open = || open(true, limits);
        let mut live = open();
        let mut model = filled(&mut live, load, &work);
        let first = live.snapshot();
        let first = testing::write(&first, None, units);
        for (id, new) in more {
            write(&mut live, &mut model, id, new);
        }
        live.maintenance(&Budget::new(units)).unwrap();
        if merges {
            finish_merges(&mut live, 50);
        }
        let saved = live.snapshot();
        let at_save = model.clone();
        // The snapshot was taken before these changes.
        for (id, new) in rest.clone() {
            write(&mut live, &mut model, id, new);
            live.maintenance(&Budget::new(units)).unwrap();
        }
        let snapshot = testing::write(&saved, Some(&first), units);
        drop(saved);

        let mut loaded = testing::load(open(), &snapshot, units).unwrap();
        let again = loaded.snapshot();
        let again = testing::write(&again, Some(&snapshot), units);
        let is_waiting = snapshot.header[6] == 1;
        prop_assert!(is_waiting || again.parts == snapshot.parts, "nothing has changed");
        prop_assert_eq!(of_rows(&loaded, &at_save), hashes(&mut loaded));
        answers_equal_a_scan(&mut loaded, &at_save, &queries);

        let mut known = at_save;
        for (id, new) in rest {
            write(&mut loaded, &mut known, id, new);
            loaded.maintenance(&Budget::new(units)).unwrap();
        }
        for index in [&mut live, &mut loaded] {
            prop_assert_eq!(of_rows(index, &model), hashes(index));
            finish_merges(index, 50);
            prop_assert_eq!(of_rows(index, &model), hashes(index));
            answers_equal_a_scan(index, &model, &queries);
        }
    }

    #[test]
    fn damaged_snapshots_are_refused(
        limits in limits(),
        load in writes(25),
        work in prop::collection::vec(1u32..200, 0..4),
    ) {
        let mut index = open(true, limits);
        filled(&mut index, load, &work);
        let saved = index.snapshot();
        testing::refuses_damage(|| open(true, limits), &testing::write(&saved, None, 10_000));
    }
}

#[test]
fn an_unchanged_index_is_not_written_again() {
    let mut index = open(true, Limits::default());
    let mut model = Model::new();
    let text = |n: u32| -> Text { [Some(format!("row {n} of many")), None] };
    for id in 1..200 {
        write(&mut index, &mut model, id, Some(text(id)));
    }
    let names = |index: &mut FullText| -> Vec<u64> {
        let saved = index.snapshot();
        saved.0.parts.iter().map(|part| part.id).collect()
    };
    let first = names(&mut index);
    assert_eq!(first.len(), 2);
    assert_eq!(names(&mut index), first);
    // A new row is a part of its own; a row that goes changes the sets.
    write(&mut index, &mut model, 300, Some(text(300)));
    let second = names(&mut index);
    assert_eq!((second.len(), second[1]), (3, first[1]));
    write(&mut index, &mut model, 5, None);
    let third = names(&mut index);
    assert_eq!(third[1..], second[1..]);
    assert_ne!(third[0], second[0]);
}

/// What was merged while a checkpoint wrote it goes, in pieces, once that is over.
#[test]
fn what_an_snapshot_shared_is_freed_after_it() {
    let mut index = open(true, Limits::default());
    let mut model = Model::new();
    for id in 1..300 {
        let text = [Some(format!("row {id} of many")), None];
        write(&mut index, &mut model, id, Some(text));
    }
    let saved = index.snapshot();
    finish_merges(&mut index, 50);
    assert_eq!(index.state.get_mut().corpus.retired(), 1);
    drop(saved);
    finish_merges(&mut index, 50);
    assert_eq!(index.state.get_mut().corpus.retired(), 0);
    assert_eq!(of_rows(&index, &model), hashes(&mut index));
}

/// A large row that is half inserted or half deleted at the snapshot is neither lost nor left over.
#[test]
fn a_large_row_may_be_under_way() {
    for steps in nodedb_testing::sample([5u32, 0, 1, 40, 200]) {
        for removes in [false, true] {
            let mut index = open(true, Limits::default());
            let mut model = Model::new();
            let small: Text = [Some("w00000 small".to_owned()), None];
            write(&mut index, &mut model, 2, Some(small.clone()));
            write(
                &mut index,
                &mut model,
                1,
                Some([Some(large(100_000)), None]),
            );
            if removes {
                finish_merges(&mut index, 5_000);
                write(&mut index, &mut model, 1, None);
            }
            for _ in 0..steps {
                index.maintenance(&Budget::new(1_000)).unwrap();
            }
            write(&mut index, &mut model, 3, Some(small));
            let saved = index.snapshot();
            let snapshot = testing::write(&saved, None, 5_000);
            let empty = open(true, Limits::default());
            let mut loaded = testing::load(empty, &snapshot, 5_000).unwrap();
            for index in [&mut index, &mut loaded] {
                assert_eq!(of_rows(index, &model), hashes(index));
                finish_merges(index, 5_000);
                assert_eq!(of_rows(index, &model), hashes(index));
            }
        }
    }
}

/// Writing and reading a snapshot with large rows overdraws no turn by much.
#[test]
fn large_rows_fit_the_turn() {
    let mut index = open(true, Limits::default());
    let mut model = Model::new();
    for id in 1..4 {
        write(
            &mut index,
            &mut model,
            id,
            Some([Some(large(400_000)), None]),
        );
    }
    finish_merges(&mut index, UNITS_PER_TURN);
    // One more waits.
    write(
        &mut index,
        &mut model,
        4,
        Some([Some(large(400_000)), None]),
    );
    let saved = index.snapshot();
    let snapshot = testing::write(&saved, None, UNITS_PER_TURN);
    let loaded = testing::load(open(true, Limits::default()), &snapshot, UNITS_PER_TURN);
    assert_eq!(hashes(&mut loaded.unwrap()), of_rows(&index, &model));
}

/// Pairs of Chinese characters make a document of several pages.
#[test]
fn a_document_may_be_longer_than_a_page() {
    let (mut index, mut model) = (open(true, Limits::default()), Model::new());
    let mut rng = crate::io::sim::Rng::new(1);
    let long: String = (0..150_000)
        .filter_map(|_| char::from_u32(0x4e00 + rng.below(20_000) as u32))
        .collect();
    for (id, text) in (1..).zip(["before", &long, "behind"]) {
        write(
            &mut index,
            &mut model,
            id,
            Some([Some(text.to_owned()), None]),
        );
    }
    finish_merges(&mut index, 5_000);
    let snapshot = testing::write(&index.snapshot(), None, 5_000);
    let mut loaded = testing::load(open(true, Limits::default()), &snapshot, 5_000).unwrap();
    assert!(loaded.state.get_mut().corpus.parts()[0].is_run());
    assert_eq!(hashes(&mut loaded), of_rows(&index, &model));
    write(&mut loaded, &mut model, 2, None);
    assert_eq!(loaded.state.get_mut().corpus.length(), 2);
}
