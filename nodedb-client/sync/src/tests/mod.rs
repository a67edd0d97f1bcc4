//! A simulation of replicas and a server, properties of the merge, and single cases.

mod cases;
mod hub;
mod model;
mod properties;
mod simulation;

use serde_json::{Value, json};

use crate::{Edit, Object, Op};

const TABLE: &str = "t";
/// The columns beside the key `id`. The last is a counter.
const COLUMNS: [&str; 3] = ["a", "b", "n"];
const COUNTER: usize = 2;
/// The constraint of the table refuses this value of `a` and `b`.
const FORBIDDEN: i64 = 13;
const START_US: u64 = 1_800_000_000_000_000;

/// The values of a row, in the order of [`COLUMNS`]. Each has the default 0.
type Values = [i64; 3];

fn object(value: Value) -> Object {
    value.as_object().expect("an object").clone()
}

fn key(id: i64) -> Object {
    object(json!({ "id": id }))
}

fn whole(id: i64, [a, b, n]: Values) -> Object {
    object(json!({ "id": id, "a": a, "b": b, "n": n }))
}

fn edit(op: Op, set: Value) -> Edit {
    Edit {
        op,
        set: object(set),
        add: Default::default(),
    }
}
