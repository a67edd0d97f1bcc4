//! The merge does not depend on the order, the grouping or the repetition of concurrent pushes.

use proptest::prelude::*;

use super::hub::Hub;
use super::*;
use crate::{Change, PushRequest};

type Draft = (u8, Option<i64>, Option<i64>, i64, u64);

/// The changes of a replica: updates of row 1, which it has pulled, its deletion, and an insert of row 2. Times often tie.
fn changes(drafts: Vec<Draft>, seen: u64) -> Vec<Change> {
    let mut time_us = seen;
    let change = |(number, (kind, a, b, amount, pause)): (u64, Draft)| {
        time_us += 1 + pause;
        let set = [("a", a), ("b", b)]
            .into_iter()
            .filter_map(|(name, value)| Some((name.into(), value?.into())));
        let mut change = Change {
            number,
            table: TABLE.into(),
            key: key(1),
            op: Op::Update,
            set: set.collect(),
            add: [("n".into(), amount)].into(),
            time_us,
            seen: Some(seen),
            until: None,
            trigger: None,
        };
        if kind == 0 {
            (change.op, change.set, change.add) = (Op::Delete, Object::new(), Default::default());
        } else if kind < 8 {
            (change.op, change.key, change.seen, change.add) =
                (Op::Insert, key(2), None, Default::default());
            change.set.insert("n".into(), amount.into());
        }
        change
    };
    (1..).zip(drafts).map(change).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn the_merge_is_commutative_associative_and_idempotent(
        drafts in prop::collection::vec(
            prop::collection::vec((0..24_u8, prop::option::of(0..9_i64), prop::option::of(0..9_i64), -5..5_i64, 0..3_u64), 1..5),
            2..5,
        ),
        schedule in prop::collection::vec((0..4_usize, 1..5_usize), 0..20),
    ) {
        let mut start = Hub::new();
        start.rows.insert(1, [0; 3]);
        let stamps = start.stamps.entry(1).or_default();
        stamps.insert(START_US);
        stamps.write(&[0, 1], None, 1, START_US);
        let seen = stamps.version();
        let all = Vec::from_iter(drafts.into_iter().map(|drafts| changes(drafts, seen)));
        let push = |hub: &mut Hub, at: usize, count: usize| {
            let changes = all[at].iter().take(count).cloned().collect();
            hub.push(&PushRequest { replica: format!("r{at}"), confirmed: 0, text: false, after: None, changes });
        };
        let (mut forward, mut mixed) = (start.clone(), start);
        (0..all.len()).for_each(|at| push(&mut forward, at, usize::MAX));
        schedule.into_iter().for_each(|(at, count)| push(&mut mixed, at % all.len(), count));
        (0..all.len()).rev().for_each(|at| push(&mut mixed, at, usize::MAX));
        prop_assert_eq!(forward.rows, mixed.rows);
    }
}
