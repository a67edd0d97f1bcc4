//! Set queries: Boolean algebra over the row sets of indexes, then order, limit and output.
//!
//! Evaluation goes block by block of 65,536 surrogates, over pairs of sets (true, unknown).
//!
//! Indexes hold only the latest applied version, and MVCC is done here. With U the rows committed
//! after the snapshot, the answer is `(E(latest) − U) ∪ { r ∈ U : the visible version satisfies the
//! whole predicate }`. U is taken after the block's last set was read. It also has the rows whose
//! entry is too long for an index of the query.

mod columns;
mod context;
mod copies;
mod count;
mod cutoff;
mod evaluate;
mod evaluator;
mod filter;
mod group;
mod index_only;
mod keys;
mod ordered;
mod output;
mod own;
mod part;
mod rank;
mod recall;
mod row_ids;
mod run;
mod scan;
mod send;
mod shared;
mod sorter;
mod statistics;
#[cfg(test)]
mod tests;
mod top;
mod unread;
mod walk;
mod zones;

pub use context::{Context, Sink};
pub use run::{has_changed, run};
pub use statistics::statistics;
