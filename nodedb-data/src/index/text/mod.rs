//! The full-text index (`fulltext`): an inverted index for words, prefixes and phrases, with BM25.
//!
//! The indexed columns of a row are one document. A row in which all of them are NULL has none: it
//! is unknown to every query and has no score.
//!
//! The index consists of immutable runs and a tail ([`corpus`]). Each of these parts has the rows
//! of each token, the [`postings`] of each stem, and a forward index (each row's [`document`], with
//! positions). A Boolean query is set algebra on the rows of tokens, and phrases read the documents of
//! the remaining rows. Scores come from the postings ([`rank`]).
//!
//! Only unstemmed tokens are indexed. A word matches all tokens with its stem, so prefix search
//! needs no second index.
//!
//! Large rows are applied over several turns ([`backlog`]); readers wait for them.

mod backlog;
mod bm25;
mod corpus;
mod document;
mod hash_scan;
mod load;
mod max_score;
mod merge;
mod part;
mod postings;
mod prepared;
mod rank;
#[cfg(test)]
mod rank_tests;
mod row_wise;
mod rows;
mod run;
pub(crate) mod save;
#[cfg(test)]
mod snapshot_tests;
mod sorted;
mod source;
mod statistics;
mod stems;
mod table;
mod tail;
mod terms;
#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Poll, ready};

use nodedb_bridge::op::text::Query;
use nodedb_bridge::op::text::analyze::Analyzer;
use nodedb_bridge::op::{IndexOp, IndexRank};
use nodedb_bridge::plan::TextStatistics;
use nodedb_types::row::{RowView, ValueRef};
use nodedb_types::{Collection, DataType, Failure, Index, Result, SqlState, Surrogate, threshold};

use self::backlog::Backlog;
use self::corpus::{Corpus, Limits};
use self::load::Loader;
use self::prepared::Prepared;
use super::pages::Pages;
use super::step::{self, Step};
use super::{Estimate, Hashes, IndexMethod, IndexSnapshot, LoadedPart, Ranked, SlowHash, Truth};
use crate::pace::{Budget, Turn};
use crate::row_set::{BlockSet, RowSet};

pub use self::hash_scan::TextHashScan;
pub use self::rank::TextRanking;
pub use self::source::TextSource;

/// Bytes of text that may wait before [`IndexMethod::poll_ready`] holds writers back.
const BACKLOG_BYTES: usize = 1 << 20;
/// Bytes of text whose checksum can take a few milliseconds.
const SLOW_HASH_BYTES: usize = 8 << 10;
/// With more sealed tails a writer waits until they are runs; with so many it helps to make them.
const SEALED_TAILS_MAX: usize = 2;
/// With more runs that could be merged, writers help to merge them.
const RUNS_MAX: usize = 16;

/// The full-text index of one shard.
pub struct FullText {
    columns: Vec<(usize, DataType)>,
    analyzer: Arc<Analyzer>,
    last_query: RefCell<Option<Rc<Prepared>>>,
    apply_units: u32,
    state: RefCell<State>,
    pages: Pages,
    /// While a snapshot is read.
    loader: Loader,
}

struct State {
    corpus: Corpus,
    backlog: Backlog,
}

impl FullText {
    pub fn open(index: &Index, collection: &Collection, pages: Pages) -> Result<FullText> {
        FullText::with_limits(index, collection, Limits::default(), pages)
    }

    fn with_limits(
        index: &Index,
        collection: &Collection,
        limits: Limits,
        pages: Pages,
    ) -> Result<FullText> {
        let columns = index.columns.iter();
        let columns = columns.map(|column| (*column, collection.columns[*column].data_type));
        let is_text = |of: &DataType| of.is_string();
        if let Some((_, other)) = columns.clone().find(|(_, of)| !is_text(of)) {
            let (name, other) = (&index.name, other.name());
            let message = format!("fulltext index \"{name}\" requires text, not type {other}");
            return Err(Failure::new(SqlState::DatatypeMismatch, message));
        }
        Ok(FullText {
            columns: columns.collect(),
            analyzer: Arc::new(Analyzer::of(index)?),
            last_query: RefCell::default(),
            apply_units: limits.apply_units,
            state: RefCell::new(State {
                corpus: Corpus::new(limits, pages.clone()),
                backlog: Backlog::default(),
            }),
            pages,
            loader: Loader::default(),
        })
    }

    /// The indexed columns, empty ones for NULL; none when all are NULL.
    fn texts<'a>(&self, row: &RowView<'a>) -> Result<Option<Vec<&'a str>>> {
        let (mut texts, mut known) = (Vec::with_capacity(self.columns.len()), false);
        for (column, _) in &self.columns {
            // All string types are stored as text.
            texts.push(match row.column(*column, &DataType::Text(None))? {
                ValueRef::Text(text) => {
                    known = true;
                    text
                }
                ValueRef::Null => "",
                _ => return Err(Failure::internal("a fulltext index of another type")),
            });
        }
        Ok(known.then_some(texts))
    }

    fn budget(&self) -> &Budget {
        self.pages.buffer_pool().budget()
    }

    fn prepare(&self, query: &Arc<Query>) -> Result<Rc<Prepared>> {
        let mut last = self.last_query.borrow_mut();
        match last.as_ref().filter(|last| last.written == *query) {
            Some(same) => Ok(same.clone()),
            None => Ok(last
                .insert(Rc::new(Prepared::new(query, &self.analyzer)?))
                .clone()),
        }
    }

    /// Runs a step over the documents, once everything applied is in them.
    fn poll<T>(
        &self,
        turn: &Turn<'_>,
        mut read: impl FnMut(&Corpus) -> Step<T>,
    ) -> Poll<Result<T>> {
        let State { corpus, backlog } = &mut *self.state.borrow_mut();
        step::poll(turn, || {
            backlog.advance(corpus, &self.analyzer, turn.budget)?;
            read(corpus)
        })
    }
}

impl IndexMethod for FullText {
    type Source = TextSource;
    type Ranking = TextRanking;
    type HashScan = TextHashScan;

    fn pages(&self) -> &Pages {
        &self.pages
    }

    fn pin(
        &self,
        surrogate: Surrogate,
        _: Option<&RowView<'_>>,
        _: Option<&RowView<'_>>,
    ) -> Result<()> {
        self.state.borrow().corpus.pin(surrogate.get());
        Ok(())
    }

    fn poll_drained(&mut self, turn: &Turn<'_>) -> Poll<()> {
        // A change whose page cannot be read goes on waiting, and readers fail.
        self.poll(turn, |_| Ok(())).map(drop)
    }

    fn poll_ready(&mut self, turn: &Turn<'_>) -> Poll<()> {
        if self.state.get_mut().backlog.bytes() > BACKLOG_BYTES {
            ready!(self.poll_drained(turn));
        }
        let corpus = &mut self.state.get_mut().corpus;
        if corpus.sealed_tails() >= SEALED_TAILS_MAX || corpus.small_runs().count() > RUNS_MAX {
            step::leave(corpus.work(turn.budget));
        }
        if corpus.sealed_tails() > SEALED_TAILS_MAX {
            Poll::Pending
        } else {
            Poll::Ready(())
        }
    }

    fn apply(
        &mut self,
        surrogate: Surrogate,
        _: Option<&RowView<'_>>,
        after: Option<&RowView<'_>>,
    ) -> Result<()> {
        let row = surrogate.get();
        let texts = after.map(|row| self.texts(row)).transpose()?;
        let State { corpus, backlog } = self.state.get_mut();
        if !backlog.is_empty() || corpus.holds(row) {
            backlog.remove(row);
        }
        match texts {
            None => {}
            Some(None) => backlog.put_null(row),
            Some(Some(columns)) => {
                let columns = columns.into_iter().map(Box::<str>::from).collect();
                backlog.put(row, columns);
            }
        }
        let budget = Budget::new(self.apply_units);
        step::leave(backlog.advance(corpus, &self.analyzer, &budget));
        Ok(())
    }

    fn check_row(&self, row: &RowView<'_>) -> Result<()> {
        self.texts(row).map(drop)
    }

    fn source(&self, op: &IndexOp) -> Result<TextSource> {
        let IndexOp::Text(op) = op else {
            return Err(Failure::internal(
                "a fulltext index was asked for another op",
            ));
        };
        let query = self.prepare(&op.query)?;
        Ok(TextSource::new(query, &self.state.borrow().corpus))
    }

    fn estimate(&self, source: &TextSource) -> Estimate {
        source.estimate()
    }

    fn poll_next_block(
        &self,
        source: &mut TextSource,
        from: u16,
        turn: &Turn<'_>,
    ) -> Poll<Result<Option<u16>>> {
        self.poll(turn, |corpus| source.next_block(corpus, from, turn))
    }

    fn poll_block(
        &self,
        source: &mut TextSource,
        block: u16,
        wanted: Option<&BlockSet>,
        turn: &Turn<'_>,
    ) -> Poll<Result<Truth>> {
        self.poll(turn, |corpus| source.block(corpus, block, wanted, turn))
    }

    fn matches(&self, source: &TextSource, row: &RowView<'_>) -> Result<Option<bool>> {
        let texts = self.texts(row)?;
        texts
            .map(|texts| source.row_wise.get(&source.query, &texts, self.budget()))
            .transpose()
    }

    fn ranking(&self, rank: &IndexRank) -> Result<TextRanking> {
        let IndexRank::Text(rank) = rank else {
            return Err(Failure::internal(
                "a fulltext index was asked for another rank",
            ));
        };
        TextRanking::new(self.prepare(&rank.query)?, rank.statistics.as_ref())
    }

    fn confine(&self, ranking: &mut TextRanking, score: f64) {
        ranking.floor = Some(score);
    }

    fn restrict(&self, ranking: &mut TextRanking, source: &TextSource) -> bool {
        ranking.restrict(&source.query)
    }

    fn poll_rank(
        &self,
        ranking: &mut TextRanking,
        allowed: &RowSet,
        k: usize,
        turn: &Turn<'_>,
    ) -> Poll<Result<Ranked>> {
        self.poll(turn, |corpus| ranking.rank(corpus, allowed, k, turn))
    }

    fn score(&self, ranking: &TextRanking, row: &RowView<'_>) -> Result<Option<f64>> {
        let texts = self.texts(row)?;
        texts
            .map(|texts| ranking.score(&texts, self.budget()))
            .transpose()
    }

    fn poll_statistics(
        &self,
        ranking: &mut TextRanking,
        of: Option<&RowSet>,
        turn: &Turn<'_>,
    ) -> Poll<Result<TextStatistics>> {
        self.poll(turn, |corpus| ranking.statistics(corpus, of, turn))
    }

    fn row_statistics(&self, ranking: &TextRanking, row: &RowView<'_>) -> Result<TextStatistics> {
        let texts = self.texts(row)?;
        texts.map_or(Ok(TextStatistics::default()), |texts| {
            ranking.statistics_of(&texts, self.budget())
        })
    }

    fn row_hash(&self, surrogate: Surrogate, row: &RowView<'_>) -> Result<u64> {
        let texts = self.texts(row)?;
        Ok(hash_scan::row_hash(
            surrogate.get(),
            texts.as_deref(),
            &self.analyzer,
        ))
    }

    fn slow_row_hash(&self, surrogate: Surrogate, row: &RowView<'_>) -> Option<SlowHash> {
        let texts = self.texts(row).ok()??;
        if texts.iter().map(|text| text.len()).sum::<usize>() < threshold(SLOW_HASH_BYTES, 512) {
            return None;
        }
        let texts: Vec<String> = texts.into_iter().map(str::to_owned).collect();
        let analyzer = self.analyzer.clone();
        Some(Box::new(move || {
            let texts: Vec<&str> = texts.iter().map(String::as_str).collect();
            hash_scan::row_hash(surrogate.get(), Some(&texts), &analyzer)
        }))
    }

    fn poll_hashes(
        &self,
        hash_scan: &mut TextHashScan,
        hashes: &mut Hashes,
        turn: &Turn<'_>,
    ) -> Poll<Result<()>> {
        self.poll(turn, |corpus| {
            hash_scan.add_hashes(corpus, hashes, turn.budget)
        })
    }

    fn work(&mut self, budget: &Budget) -> Step<()> {
        let State { corpus, backlog } = self.state.get_mut();
        backlog.advance(corpus, &self.analyzer, budget)?;
        corpus.work(budget)
    }

    fn dismantle(&mut self, budget: &Budget) -> Step<()> {
        let corpus = &mut self.state.get_mut().corpus;
        corpus.retire_all();
        // A part that a checkpoint still writes goes with it.
        corpus.dismantle(budget)
    }

    fn poll_prepare_save(&mut self, turn: &Turn<'_>) -> Poll<Result<()>> {
        // A change whose page cannot be read is written as one that waits.
        self.poll_drained(turn).map(Ok)
    }

    fn save(&mut self) -> Result<Option<IndexSnapshot>> {
        let State { corpus, backlog } = self.state.get_mut();
        Ok(Some(save::save(corpus, backlog, &self.pages)))
    }

    fn snapshot_version(&self) -> u16 {
        save::VERSION
    }

    fn load(&mut self, header: &[u8], parts: usize) -> Result<()> {
        self.loader = Loader::new(header, parts)?;
        Ok(())
    }

    fn load_part(&mut self, part: &mut LoadedPart<'_>, budget: &Budget) -> Step<()> {
        self.read_part(part, budget)
    }

    fn bytes(&self) -> usize {
        let state = self.state.borrow();
        state.corpus.bytes() + state.backlog.bytes()
    }
}
