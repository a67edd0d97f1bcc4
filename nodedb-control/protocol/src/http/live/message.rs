//! The events of live queries as JSON. Server-sent events and WebSocket carry the same objects.

use std::fmt::Write;
use std::sync::Arc;

use axum::body::Bytes;
use nodedb_services::live::{Event, Update};
use nodedb_types::{Failure, Result};

use crate::buffers::{Buffers, Counted};
use crate::http::body::{columns_json, failure_json, row_json};

/// The bytes of text that are encoded before the worker's other tasks run.
const TURN_BYTES: usize = 32 << 10;

/// The framing of a live query's messages: server-sent events or WebSocket.
#[derive(Clone, Copy)]
pub(super) enum Framing<'a> {
    ServerSent,
    /// WebSocket messages. The field is the client's name for the live query, encoded as JSON; every message includes it.
    Socket(&'a str),
}

impl Framing<'_> {
    fn begin(self, event: &str) -> String {
        match self {
            Framing::ServerSent => format!("event: {event}\ndata: {{\"event\":\"{event}\""),
            Framing::Socket(name) => format!("{{\"query\":{name},\"event\":\"{event}\""),
        }
    }

    fn end(self) -> &'static str {
        match self {
            Framing::ServerSent => "}\n\n",
            Framing::Socket(_) => "}",
        }
    }

    /// Encodes the first message of a live query, with its columns and all its initial rows.
    pub(super) async fn rows(self, update: &Update, buffers: &Arc<Buffers>) -> Result<Bytes> {
        let mut counted = Counted::new(buffers);
        let mut text = self.begin("rows");
        // Writing to a string does not fail.
        let _ = write!(
            text,
            ",\"columns\":{},\"rows\":[",
            columns_json(&update.columns)
        );
        let mut turn_end = TURN_BYTES;
        for (at, event) in update.events.iter().enumerate() {
            text.push_str(if at == 0 { "{" } else { ",{" });
            members(event, update, &mut text)?;
            text.push('}');
            counted.resize(text.len())?;
            if text.len() > turn_end {
                turn_end = text.len() + TURN_BYTES;
                nodedb_control::worker::pace().await;
            }
        }
        text.push(']');
        text.push_str(self.end());
        Ok(counted.attach(text.into_bytes()))
    }

    /// Encodes the event at position `at` in `update`. Use it for the updates of a live query that come after the initial
    /// rows.
    pub(super) async fn event(
        self,
        update: &Update,
        at: usize,
        buffers: &Arc<Buffers>,
    ) -> Result<Bytes> {
        let event = &update.events[at];
        let mut text = self.begin(event.kind.name()) + ",";
        members(event, update, &mut text)?;
        if let Some(after) = event.after {
            let _ = write!(text, ",\"after\":{after}");
        }
        if at + 1 < update.events.len() {
            text.push_str(",\"more\":true");
        }
        text.push_str(self.end());
        let mut counted = Counted::new(buffers);
        counted.resize(text.len())?;
        if text.len() > TURN_BYTES {
            nodedb_control::worker::pace().await;
        }
        Ok(counted.attach(text.into_bytes()))
    }

    /// Encodes the error message that ends a live query.
    pub(super) fn error(self, failure: &Failure) -> Bytes {
        let (begin, json) = (self.begin("error"), failure_json(failure));
        format!("{begin},\"error\":{json}{}", self.end()).into()
    }

    /// Encodes the final message of a live query that the client has ended.
    pub(super) fn ended(self) -> Bytes {
        (self.begin("end") + self.end()).into()
    }
}

fn members(event: &Event, update: &Update, out: &mut String) -> Result<()> {
    let _ = write!(out, "\"id\":{}", event.id);
    if let Some((batch, row)) = event.values {
        out.push_str(",\"row\":");
        row_json(&update.batches[batch], row, &update.columns, out)?;
    }
    Ok(())
}
