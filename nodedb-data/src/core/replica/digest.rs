//! `CHECK CLUSTER`: hashes all rows at one entry of the Raft log. No later entry is applied meanwhile.

use nodedb_bridge::replica::{Digest, ERASURE_VERSION, FromCore};
use nodedb_types::row::RowView;
use nodedb_types::row::stub::{Reduced, is_stub, with_place, without};
use nodedb_types::{Failure, Result};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Replication;
use crate::core::state::State;
use crate::large::piece_of_ranges;
use crate::shard::Shard;
use crate::shard::table::Table;
use crate::store::row_log::pieces::PIECE_BYTES;

/// Rows that are listed at a time.
const PIECE: usize = 128;
/// Units for a row, and the bytes of it that cost one more.
const ROW_UNITS: u32 = 10;
const HASH_BYTES_PER_UNIT: usize = 512;

/// The hash of the inline values of a row. NULLs do not count: a row group pads a row from before an `ADD COLUMN` with
/// them, and each node forms its own row groups.
fn hash_cells(row: &[u8], seed: u64) -> Result<u64> {
    let view = RowView::new(row)?.inline();
    (0..view.columns()).try_fold(seed, |hash, at| {
        let of_value = |bytes| xxh3_64_with_seed(bytes, hash.wrapping_add(at as u64));
        Ok(view.column_bytes(at)?.map_or(hash, of_value))
    })
}

impl State {
    pub(super) async fn send_digests(&self, replication: &Replication, index: u64) -> Result<()> {
        let may_erase = replication.shared.active_version() >= ERASURE_VERSION;
        self.until_applied(replication).await;
        let mut tables = Vec::new();
        for shard in self.shards.values() {
            for table in shard.tables() {
                tables.push(self.digest(shard, &table, may_erase).await);
            }
        }
        let mut message = FromCore::Digests { index, tables };
        while let Err(back) = replication.send(message) {
            message = back;
            self.pause().await;
        }
        self.end_entry(replication, index, Vec::new());
        Ok(())
    }

    /// A row that cannot be read is left out, so the digest differs from those of other nodes.
    async fn digest(&self, shard: &Shard, table: &Table, may_erase: bool) -> Digest {
        let mut digest = Digest {
            shard: shard.id,
            collection: table.id,
            lsn: shard.applied_lsn(),
            rows: 0,
            hash: 0,
        };
        // Each node erases the values of dropped columns in its own time. Earlier cluster versions hash them.
        let dropped = if may_erase {
            table.collection().dropped_columns()
        } else {
            Vec::new()
        };
        let mut from = Some(0);
        while let Some(first) = from {
            let rows = table.alive_from(first, PIECE);
            from = rows.last().and_then(|last| last.get().checked_add(1));
            for surrogate in rows {
                let read = table.paged(|table| {
                    table.latest(surrogate, |version| {
                        // Not the commit timestamp: a columnar row forgets it.
                        let seed = xxh3_64_with_seed(version.key, surrogate.get().into());
                        let stub = is_stub(version.row).then(|| (version.row.to_vec(), seed));
                        let reduced = without(version.row, &dropped)?;
                        let row = reduced.as_ref().map_or(version.row, |own| &own.row[..]);
                        Ok((hash_cells(row, seed)?, version.row.len(), stub))
                    })
                });
                let Ok(Some(Ok::<_, Failure>((mut hash, bytes, stub)))) = read.await else {
                    continue;
                };
                if let Some((stub, seed)) = stub {
                    let Ok(whole) = self.hash_large(table, &stub, &dropped, seed).await else {
                        continue;
                    };
                    hash = whole;
                }
                digest.rows += 1;
                digest.hash = digest.hash.wrapping_add(hash);
                self.spend_large(ROW_UNITS + (bytes / HASH_BYTES_PER_UNIT) as u32)
                    .await;
            }
        }
        digest
    }

    /// The hash of a stub and its values. Their place differs from node to node.
    async fn hash_large(
        &self,
        table: &Table,
        stub: &[u8],
        dropped: &[usize],
        seed: u64,
    ) -> Result<u64> {
        let view = RowView::new(stub)?;
        let Reduced { row, kept } = match without(stub, dropped)? {
            Some(reduced) if reduced.kept.is_empty() => return hash_cells(&reduced.row, seed),
            Some(reduced) => reduced,
            None => Reduced {
                row: with_place(stub, 0)?,
                kept: view.out_of_line().map(|value| value.bytes).collect(),
            },
        };
        let mut hash = xxh3_64_with_seed(&row, seed);
        for at in 0..RowView::new(&row)?
            .out_of_line_bytes()
            .div_ceil(PIECE_BYTES)
        {
            let piece = (view.place().unwrap_or_default(), at);
            hash = xxh3_64_with_seed(
                &piece_of_ranges(table, &self.budget, piece, &kept).await?,
                hash,
            );
        }
        Ok(hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nulls_at_the_end_of_a_row_do_not_count() {
        let hash = |cells: &[Option<&[u8]>]| {
            let row = nodedb_types::row::of_cells(cells).expect("a row");
            hash_cells(&row, 1).expect("a hash")
        };
        let (value, empty) = (Some(&b"a"[..]), Some(&b""[..]));
        assert_eq!(hash(&[value]), hash(&[value, None]));
        assert_ne!(hash(&[value]), hash(&[None, value]));
        assert_ne!(hash(&[value]), hash(&[value, empty]));
    }
}
