//! The node's private key, as four rows of `sys.counters`.
//!
//! As rows, it is encrypted with the data directory, and reaches followers and backups. So a cluster keeps its key across
//! a failover, and a restored copy can replace its original. No view and no dump shows it.

use iroh::SecretKey;
use nodedb_transaction::catalog::system::{COUNTERS, integer};
use nodedb_transaction::node::Worker;
use nodedb_transaction::persist::store;
use nodedb_transaction::random::random;
use nodedb_types::{Result, Value};

fn name(part: usize) -> Value {
    Value::Text(format!("peer_key.{part}"))
}

/// Reads the key. If there is none, it creates one, which is durable before anybody can learn its public key.
pub(super) async fn load_or_create(worker: &Worker) -> Result<SecretKey> {
    let mut bytes = [0; 32];
    for (part, place) in bytes.as_chunks_mut::<8>().0.iter_mut().enumerate() {
        match store::get(worker, COUNTERS, &name(part)).await? {
            Some(row) => *place = integer(&row[1])?.to_le_bytes(),
            None => return create(worker).await,
        }
    }
    Ok(SecretKey::from_bytes(&bytes))
}

async fn create(worker: &Worker) -> Result<SecretKey> {
    let bytes: [u8; 32] = random()?;
    let parts = bytes.as_chunks::<8>().0.iter().enumerate();
    let rows = parts.map(|(part, word)| vec![name(part), Value::Int8(i64::from_le_bytes(*word))]);
    store::put_all(worker, COUNTERS, &Vec::from_iter(rows)).await?;
    Ok(SecretKey::from_bytes(&bytes))
}
