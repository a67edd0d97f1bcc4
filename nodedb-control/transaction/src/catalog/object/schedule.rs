//! The stored form of a schedule.

use std::sync::Arc;

use nodedb_bridge::cron::timing::Timing;
use nodedb_bridge::cron::{Missed, Schedule};
use serde_json::{Map, Value as Json, json};

use super::entry::{Entry, Namespace, OnDrop, Ownership, Rules};
use super::{Header, Kind, Object, Stored};

pub(super) static ENTRY: Entry<Schedule> = Entry {
    rules: Rules {
        name: "schedule",
        namespace: Namespace::Schema,
        has_name_lock: true,
        ownership: Ownership::OwnerOnly,
        dependents: |_, _| Vec::new(),
        on_drop: OnDrop::DeleteWithState(crate::catalog::system::SCHEDULE_RUNS),
    },
    header,
    access_mut: |own| &mut own.access,
    requires: |_, _| false,
    source: |_| None,
    encode,
    decode,
};

fn header(schedule: &Schedule) -> Header<'_> {
    Header {
        kind: Kind::Schedule,
        id: schedule.id,
        name: &schedule.name,
        access: &schedule.access,
    }
}

fn encode<'a>(schedule: &'a Schedule, definition: &mut Map<String, Json>) -> &'a str {
    let timing = match &schedule.timing {
        Timing::Cron(cron) => ("cron", json!([cron.expression, cron.zone.name()])),
        Timing::Every(seconds) => ("every", json!(seconds)),
    };
    let members = [
        timing,
        ("since", json!(schedule.since)),
        ("missed", json!(schedule.missed.name())),
        ("timeout_us", json!(schedule.timeout_us)),
        ("history", json!(schedule.history)),
        ("search_path", json!(schedule.search_path)),
    ];
    definition.extend(members.map(|(name, value)| (name.to_owned(), value)));
    &schedule.statement
}

fn decode(stored: Stored<'_>) -> Option<Object> {
    let all = stored.definition;
    let timing = match all.get("cron") {
        Some(cron) => Timing::cron(cron[0].as_str()?, cron[1].as_str()?).ok()?,
        None => Timing::Every(all["every"].as_i64().filter(|seconds| *seconds > 0)?),
    };
    Some(Object::Schedule(Arc::new(Schedule {
        id: stored.id,
        name: stored.name,
        access: stored.access,
        statement: stored.source.to_owned(),
        timing,
        since: all["since"].as_i64()?,
        missed: Missed::named(all["missed"].as_str()?)?,
        timeout_us: all["timeout_us"].as_i64(),
        history: all["history"].as_u64()?.try_into().ok()?,
        search_path: all["search_path"].as_str()?.to_owned(),
    })))
}
