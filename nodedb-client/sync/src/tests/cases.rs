//! What the simulation does not reach.

use super::hub::Hub;
use super::*;
use crate::{Replica, Subscription, Write};

fn replica() -> Replica {
    let mut replica = Replica::new("r").unwrap();
    replica.subscribe(Subscription {
        table: TABLE.into(),
        ..Default::default()
    });
    replica
}

fn push(replica: &mut Replica, hub: &mut Hub) {
    while let Some(request) = replica.push_request() {
        replica.pushed(hub.push(&request), hub.now_us);
    }
}

/// Returns the number of rows that were sent.
fn pull(replica: &mut Replica, hub: &mut Hub) -> usize {
    let reply = hub.pull(&replica.pull_request(0, hub.now_us));
    let sent = reply.tables.iter().map(|table| table.rows.len()).sum();
    if replica.pulled(reply, hub.now_us) {
        sent
    } else {
        pull(replica, hub)
    }
}

#[test]
fn a_restored_server_gets_the_pending_changes_again() {
    let (mut replica, mut hub) = (replica(), Hub::new());
    replica
        .write(TABLE, key(1), edit(Op::Insert, json!({ "n": 1 })), START_US)
        .unwrap();
    push(&mut replica, &mut hub);
    pull(&mut replica, &mut hub);
    replica
        .write(TABLE, key(2), edit(Op::Insert, json!({ "n": 2 })), START_US)
        .unwrap();
    push(&mut replica, &mut hub);
    let mut restored = Hub::new();
    pull(&mut replica, &mut restored);
    push(&mut replica, &mut restored);
    pull(&mut replica, &mut restored);
    assert_eq!(
        (replica.rows(TABLE), replica.pending()),
        (vec![whole(2, [0, 0, 2])], 0)
    );
}

#[test]
fn a_pull_without_a_position_sends_little() {
    let (mut replica, mut hub) = (replica(), Hub::new());
    for id in 0..1000 {
        replica
            .write(TABLE, key(id), edit(Op::Insert, json!({})), START_US)
            .unwrap();
    }
    push(&mut replica, &mut hub);
    assert_eq!(pull(&mut replica, &mut hub), 1000);
    hub.positions.clear();
    hub.rows.insert(7, [1, 2, 3]);
    assert!((1..20).contains(&pull(&mut replica, &mut hub)));
    assert_eq!(replica.row(TABLE, &key(7)), Some(whole(7, [1, 2, 3])));
}

#[test]
fn setting_a_counter_adds_the_difference() {
    let (mut replica, mut hub) = (replica(), Hub::new());
    replica
        .write(TABLE, key(1), edit(Op::Insert, json!({ "n": 5 })), START_US)
        .unwrap();
    push(&mut replica, &mut hub);
    pull(&mut replica, &mut hub);
    replica
        .write(TABLE, key(1), edit(Op::Update, json!({ "n": 7 })), START_US)
        .unwrap();
    hub.rows.insert(1, [0, 0, 100]);
    push(&mut replica, &mut hub);
    assert_eq!(hub.rows[&1], [0, 0, 102]);
}

#[test]
fn wrong_writes_and_records_are_refused() {
    let mut replica = replica();
    replica
        .write(
            TABLE,
            key(1),
            edit(Op::Insert, json!({ "id": 1 })),
            START_US,
        )
        .unwrap();
    let deep = (0..101).fold(Value::Null, |inner, _| json!([inner]));
    for (table, id, edit, code) in [
        ("other", 1, edit(Op::Insert, json!({})), "42P01"),
        (TABLE, 1, edit(Op::Insert, json!({})), "23505"),
        (TABLE, 2, edit(Op::Delete, json!({})), "P0002"),
        (TABLE, 1, edit(Op::Update, json!({ "id": 2 })), "22023"),
        (TABLE, 1, edit(Op::Update, json!({ "a": deep })), "54000"),
    ] {
        assert_eq!(
            replica
                .write(table, key(id), edit, START_US)
                .unwrap_err()
                .code,
            code
        );
    }
    assert_eq!(replica.pending(), 1);
    assert_eq!(
        Replica::load([("h".to_owned(), "{}".to_owned())])
            .err()
            .map(|error| error.code),
        Some("XX001")
    );
}

/// Inserts 600 rows, which take three pushes. The last has this value.
fn write_large(replica: &mut Replica, first: i64, value: i64) -> Result<u64, crate::Error> {
    let write = |at: i64| Write {
        table: TABLE.into(),
        key: key(first + at),
        edit: edit(
            Op::Insert,
            json!({ "a": if at == 599 { value } else { 0 } }),
        ),
        trigger: None,
    };
    replica.write_all((0..600).map(|at| (write(at), START_US)))
}

#[test]
fn a_large_transaction_is_whole_or_absent() {
    let (mut replica, mut hub) = (replica(), Hub::new());
    write_large(&mut replica, 0, FORBIDDEN).unwrap();
    write_large(&mut replica, 1000, 1).unwrap();
    let overlapping = write_large(&mut replica, 500 + 200, 1);
    assert_eq!(overlapping.unwrap_err().code, "23505");
    assert_eq!(replica.pending(), 1200);
    let mut earlier = Vec::new();
    while let Some(request) = replica.push_request() {
        // Each reply is lost once, and an old request arrives again.
        hub.push(&request);
        replica.pushed(hub.push(&request), hub.now_us);
        if earlier.len() == 4 {
            hub.push(&earlier[3]);
        }
        earlier.push(request);
        assert!([0, 600].contains(&hub.rows.len()));
    }
    assert_eq!(replica.take_effects().refused.len(), 600);
    assert_eq!(pull(&mut replica, &mut hub), 600);
    assert_eq!((replica.rows(TABLE).len(), replica.pending()), (600, 0));
}

#[test]
fn parts_that_the_server_has_lost_are_sent_again() {
    let (mut replica, mut hub) = (replica(), Hub::new());
    write_large(&mut replica, 0, 1).unwrap();
    replica.pushed(hub.push(&replica.push_request().unwrap()), hub.now_us);
    let mut restored = Hub::new();
    push(&mut replica, &mut restored);
    assert_eq!(restored.rows.len(), 600);
}
