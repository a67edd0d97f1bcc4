//! Sends a pull to a peer, over HTTP or by its key.

use std::rc::Rc;

use nodedb_bridge::peer::{PeerAddress, PeerKey, Pull};
use nodedb_sync::peer::Request;
use nodedb_sync::to_json;
use nodedb_transaction::catalog::peer::Target;
use nodedb_transaction::catalog::sync::Endpoint;
use nodedb_transaction::node::Worker;
use nodedb_types::Result;
use nodedb_types::limits::SYNC_REPLY_BYTES_MAX;

use crate::sync::subscription::Connection;

pub(super) enum Link {
    Http {
        connection: Connection,
        scheme: &'static str,
    },
    Key {
        key: PeerKey,
        addresses: Vec<PeerAddress>,
        database: String,
    },
}

impl Link {
    pub fn new(worker: &Rc<Worker>, target: &Target) -> Result<Link> {
        Ok(match target {
            Target::Connection(url) => {
                let endpoint = Rc::new(Endpoint::parse(url)?);
                let is_secure = endpoint.origin.starts_with("https:");
                Link::Http {
                    connection: Connection::new(worker, &endpoint)?,
                    scheme: if is_secure { "https" } else { "http" },
                }
            }
            Target::Key {
                key,
                address,
                database,
            } => Link::Key {
                key: *key,
                addresses: PeerAddress::parse_list(address.as_deref().unwrap_or_default())?,
                database: (database.clone())
                    .unwrap_or_else(|| worker.catalog.load().database().name.to_string()),
            },
        })
    }

    /// Returns the reply, and the name of the path on which it has come. There is no timeout.
    pub async fn pull(
        &mut self,
        worker: &Worker,
        mut request: Request,
    ) -> Result<(Vec<u8>, &'static str)> {
        match self {
            Link::Http { connection, scheme } => {
                Ok((connection.send("peer", &to_json(&request)).await?, *scheme))
            }
            Link::Key {
                key,
                addresses,
                database,
            } => {
                request.database = Some(database.clone());
                let body = to_json(&request);
                let pull = Pull {
                    peer: *key,
                    addresses,
                    body: body.as_bytes(),
                    reply_bytes_max: SYNC_REPLY_BYTES_MAX,
                };
                let pulled = worker.node.sync.peer_transport()?.pull(pull).await?;
                Ok((pulled.body, pulled.path.name()))
            }
        }
    }
}
