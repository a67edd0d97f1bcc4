//! Unit tests of `nodedb-services`. They are here so that the crate is not compiled a second time.

use nodedb_services::consumer::Batch;
use nodedb_services::consumer::postponed::{BYTES_MAX, PAUSE_FACTOR, PAUSE_NS_MIN, Postponed};
use nodedb_services::json_size::{CONTAINER_BYTES, VALUE_BYTES, decoded_bytes};
use nodedb_services::live::result::{ResultSet, Seen};
use nodedb_transaction::catalog::consumer::Position;
use nodedb_types::CommitTs;

#[test]
fn events_return_after_a_pause_that_grows_with_the_pass() {
    let (mut postponed, mut batch) = (Postponed::<u8>::default(), Batch::<u8>::default());
    postponed.push(1, CommitTs(5), BYTES_MAX);
    postponed.push(2, CommitTs(7), 1);
    postponed.refill(&mut batch, 0);
    assert!(batch.events.is_empty() && postponed.is_full());
    assert_eq!(postponed.oldest(), Some(Position::at(CommitTs(5))));

    postponed.refill(&mut batch, PAUSE_NS_MIN);
    assert_eq!(batch.events, vec![1_u8, 2]);
    assert!(postponed.oldest().is_none() && !postponed.is_full());

    postponed.push(2, CommitTs(7), 1);
    postponed.refill(&mut Batch::default(), 2 * PAUSE_NS_MIN);
    assert_eq!(postponed.due_ns(), Some((2 + PAUSE_FACTOR) * PAUSE_NS_MIN));
}

#[test]
fn strings_and_inner_levels_are_not_counted() {
    let json = br#"["\",[\\", [1, 2]]"#;
    assert_eq!(decoded_bytes(json, 1), CONTAINER_BYTES + VALUE_BYTES);
    assert_eq!(decoded_bytes(json, 2), 2 * (CONTAINER_BYTES + VALUE_BYTES));
}

#[test]
fn a_row_that_moves_is_one_event() {
    let seen = |keys: &[u128]| {
        let row = |key: &u128| Seen {
            key: *key,
            digest: 0,
            values: (0, 0),
        };
        keys.iter().map(row).collect::<Vec<_>>()
    };
    let mut result = ResultSet::default();
    assert_eq!(result.replace(&seen(&[1, 2, 3, 4]), true).len(), 4);
    let events = result.replace(&seen(&[2, 3, 1, 5]), true);
    let events: Vec<_> = events
        .iter()
        .map(|e| (e.kind.name(), e.id, e.after))
        .collect();
    assert_eq!(
        events,
        [
            ("leave", 4, None),
            ("change", 1, Some(3)),
            ("enter", 5, Some(1))
        ]
    );
}
