//! What the simulation does not reach.

use super::hub::Hub;
use super::*;
use crate::{Replica, Subscription};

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
