//! The rows of `ndb_peers`, `ndb_peer_tables` and `ndb_peer_secrets`. Only superusers see any, because an error may quote
//! rows, and a URL may have a password.

use std::sync::Arc;

use nodedb_control::session::utility::text;
use nodedb_transaction::catalog::peer::{Peer, Target};
use nodedb_transaction::catalog::sync::Endpoint;
use nodedb_types::{Result, Value};

use crate::listing::Listing;
use crate::sync::listing::{Rows, optional};

fn visible<'a>(listing: &'a Listing<'_>) -> impl Iterator<Item = &'a Arc<Peer>> {
    let is_superuser = listing.who.is_superuser;
    listing.catalog.all_peers().filter(move |_| is_superuser)
}

pub(crate) fn peers(listing: &Listing<'_>) -> Result<Rows> {
    let (node, mut rows) = (&listing.worker.node, Vec::new());
    for peer in visible(listing) {
        let target = match &peer.target {
            Target::Connection(url) => {
                let Endpoint {
                    origin, database, ..
                } = Endpoint::parse(url)?;
                let url = format!("{origin}/{}", database.as_deref().unwrap_or_default());
                [Some(url), None, None, database]
            }
            Target::Key {
                key,
                address,
                database,
            } => [
                None,
                Some(key.to_string()),
                address.clone(),
                database.clone(),
            ],
        };
        let tables = peer.shared_tables(&listing.catalog);
        let mut tables = Vec::from_iter(tables.iter().map(|own| own.name.wanted()));
        tables.sort();
        let status = node.sync.peers().get(&peer.id).cloned().unwrap_or_default();
        let held = node.sessions.consumers.held.database();
        let held =
            held.map(|_| "this is a restored copy: peers are paused until RESUME JOBS".to_owned());
        let count = |rows: u64| Value::Int8(rows as i64);
        let mut row = vec![text(&*peer.name), text(tables.join(", "))];
        row.extend(target.map(optional));
        row.extend([
            Value::Bool(peer.is_enabled),
            optional(status.path.map(str::to_owned)),
            (status.task.synced_us).map_or(Value::Null, Value::TimestampTz),
            optional(held.or(status.task.last_error)),
            count(status.rows_received),
            count(status.rows_merged),
            peer.key().map_or(Value::Null, |_| count(status.rows_sent)),
        ]);
        rows.push(row);
    }
    Ok(rows)
}

pub(crate) fn tables(listing: &Listing<'_>) -> Rows {
    let mut rows = Vec::new();
    for peer in visible(listing) {
        for table in peer.shared_tables(&listing.catalog) {
            rows.push(vec![
                text(&*peer.name),
                text(table.name.schema()),
                text(&*table.name),
            ]);
        }
    }
    rows
}

pub(crate) fn secrets(listing: &Listing<'_>) -> Rows {
    let row = |peer: &Arc<Peer>| match &peer.target {
        Target::Connection(url) => Some(vec![text(&*peer.name), text(&url.0)]),
        Target::Key { .. } => None,
    };
    visible(listing).filter_map(row).collect()
}
