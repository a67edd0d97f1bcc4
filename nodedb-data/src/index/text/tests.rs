//! The full-text index against a scan of its rows: random documents, queries and budgets, writes
//! and maintenance between the turns of a reader, tails and runs of a few documents.

use std::collections::{BTreeMap, BTreeSet};
use std::task::Waker;

use nodedb_bridge::op::text::{Op, Rank, parse};
use nodedb_types::schema::{Engine as Storage, IndexState};
use nodedb_types::{CollectionId, Column, IndexId, SchemaVersion, Value, row};
use proptest::prelude::*;

use super::*;
use crate::index::mix;
use crate::index::testing::{self, Driven};

const TYPES: [DataType; 3] = [DataType::Int4, DataType::Text(None), DataType::Text(None)];

pub(super) type Text = [Option<String>; 2];
pub(super) type Model = BTreeMap<u32, Text>;

fn collection() -> Collection {
    let column = |(name, data_type): (&str, DataType)| Column::new(name.to_owned(), data_type);
    Collection {
        properties: Default::default(),
        checks: Vec::new(),
        references: Vec::new(),
        key_name: None,
        added: None,
        at_commit: Default::default(),
        access: Default::default(),
        policies: Default::default(),
        is_audited: false,
        materialized: None,
        triggers: Vec::new(),
        options: Vec::new(),
        comments: Default::default(),
        id: CollectionId::FIRST_USER,
        name: "c".into(),
        engine: Storage::DocumentStrict,
        version: SchemaVersion(1),
        columns: ["n", "title", "body"]
            .into_iter()
            .zip(TYPES)
            .map(column)
            .collect(),
        key: Vec::new(),
    }
}

fn definition(analyzer: &str) -> Index {
    Index {
        properties: Default::default(),
        id: IndexId(1),
        name: "c_text".into(),
        collection: CollectionId::FIRST_USER,
        method: "fulltext".to_owned(),
        columns: vec![1, 2],
        orders: Vec::new(),
        operator_class: None,
        options: vec![("analyzer".to_owned(), analyzer.to_owned())],
        state: IndexState::Public,
        unique: None,
        condition: None,
        included: Vec::new(),
        comments: Default::default(),
    }
}

pub(super) fn analyzer(name: &str) -> Analyzer {
    Analyzer::of(&definition(name)).unwrap()
}

pub(super) fn open(english: bool, limits: Limits) -> FullText {
    let name = if english { "english" } else { "simple" };
    FullText::with_limits(&definition(name), &collection(), limits, testing::pages()).unwrap()
}

pub(super) fn encode(text: &Text) -> Vec<u8> {
    let text = text.clone().map(|t| t.map_or(Value::Null, Value::Text));
    let [title, body] = text;
    row::encode(&[Value::Int4(7), title, body], &TYPES).unwrap()
}

pub(super) fn write(index: &mut FullText, model: &mut Model, id: u32, new: Option<Text>) {
    let before = model.get(&id).map(encode);
    let after = new.as_ref().map(encode);
    let before = before.as_ref().map(|row| RowView::new(row).unwrap());
    let after = after.as_ref().map(|row| RowView::new(row).unwrap());
    let surrogate = Surrogate::new(id).unwrap();
    index
        .write(surrogate, before.as_ref(), after.as_ref())
        .unwrap();
    match new {
        Some(text) => model.insert(id, text),
        None => model.remove(&id),
    };
}

/// Polls with at most `units` a turn until it is done, with `between` after each turn.
pub(super) fn finish<T>(
    index: &mut FullText,
    units: u32,
    mut step: impl FnMut(&FullText, &Turn<'_>) -> Poll<Result<T>>,
    mut between: impl FnMut(&mut FullText),
) -> T {
    loop {
        let budget = Budget::new(units);
        let turn = Turn {
            budget: &budget,
            waker: Waker::noop(),
        };
        if let Poll::Ready(done) = step(index, &turn) {
            return done.unwrap();
        }
        assert!(budget.is_spent(), "it stopped with units left");
        between(index);
    }
}

/// Maintenance to its end.
pub(super) fn finish_merges(index: &mut FullText, units: u32) {
    while index.maintenance(&Budget::new(units)).unwrap() {}
}

// The oracle.

/// What a token of a query looks for.
enum Wanted {
    /// Tokens with this stem.
    Stem(String),
    Beginning(String),
}

/// The tokens of a text, each with whether it is the last character of a run without spaces.
fn tokens(text: &str) -> Vec<(String, bool)> {
    let is_unspaced = |c: char| c >= '\u{3000}';
    let lower = |c: &char| match c.to_lowercase().next() {
        Some('ς') | None => 'σ',
        Some(c) => c,
    };
    let mut found = Vec::new();
    for run in text.split(|c: char| !c.is_alphanumeric()) {
        let letters: Vec<char> = run.chars().collect();
        for run in letters.chunk_by(|a, b| is_unspaced(*a) == is_unspaced(*b)) {
            if !is_unspaced(run[0]) {
                found.push((run.iter().map(lower).collect(), false));
                continue;
            }
            let pairs = run.windows(2).map(|pair| (pair.iter().collect(), false));
            found.extend(pairs);
            found.push((run[run.len() - 1..].iter().collect(), true));
        }
    }
    found
}

/// Position, column and token of a document's tokens.
fn analysed(text: &Text) -> Option<Vec<(u32, usize, String)>> {
    if text.iter().all(Option::is_none) {
        return None;
    }
    let columns = text.iter().enumerate();
    let of_column = |(column, text): (usize, &Option<String>)| {
        let tokens = tokens(text.as_deref().unwrap_or(""));
        let tokens = (0..).zip(tokens);
        tokens.map(move |(at, (token, _))| (at, column, token))
    };
    Some(columns.flat_map(of_column).collect())
}

pub(super) struct Oracle {
    pub(super) analyzer: Analyzer,
}

impl Oracle {
    fn stem(&self, token: &str) -> String {
        self.analyzer.stem(token).into_owned()
    }

    fn finds(&self, wanted: &Wanted, token: &str) -> bool {
        match wanted {
            Wanted::Stem(stem) => self.stem(token) == *stem,
            Wanted::Beginning(beginning) => token.starts_with(beginning),
        }
    }

    /// What the tokens of a query's words look for, and where, counted from the first.
    fn words(&self, text: &str, is_prefix: bool) -> Vec<(u32, Wanted)> {
        let tokens = tokens(text);
        let mut found = Vec::new();
        for (at, (token, is_last)) in tokens.iter().enumerate() {
            let before = at.checked_sub(1).map(|before| &tokens[before]);
            // It is in the pair before it.
            let is_known = *is_last
                && before.is_some_and(|(pair, was_last)| {
                    !was_last && pair.starts_with(|c| c >= '\u{3000}')
                });
            if is_known {
                continue;
            }
            let is_beginning = *is_last
                || is_prefix && at + 1 == tokens.len() && !token.starts_with(|c| c >= '\u{3000}');
            let wanted = if is_beginning {
                Wanted::Beginning(token.clone())
            } else {
                Wanted::Stem(self.stem(token))
            };
            found.push((at as u32, wanted));
        }
        found
    }

    pub(super) fn holds(&self, query: &Query, text: &Text) -> Option<bool> {
        let found = self.matches(query, &analysed(text)?, None);
        Some(found.unwrap_or(false))
    }

    /// None for what has no words.
    fn matches(
        &self,
        query: &Query,
        tokens: &[(u32, usize, String)],
        within: Option<usize>,
    ) -> Option<bool> {
        let all = |list: &[Query]| -> Vec<bool> {
            let list = list.iter();
            list.filter_map(|query| self.matches(query, tokens, within))
                .collect()
        };
        let words = match query {
            Query::And(list) => {
                let all = all(list);
                return (!all.is_empty()).then(|| all.iter().all(|value| *value));
            }
            Query::Or(list) => {
                let all = all(list);
                return (!all.is_empty()).then(|| all.contains(&true));
            }
            Query::Not(inner) => return Some(!self.matches(inner, tokens, within)?),
            Query::In(column, _, inner) => return self.matches(inner, tokens, Some(*column)),
            Query::Prefix(text) => self.words(text, true),
            Query::Word(text) | Query::Phrase(text) => self.words(text, false),
            Query::Fuzzy(..) | Query::Near(..) | Query::Boost(..) => unreachable!("not generated"),
        };
        let begins = |start: &u32, column: &usize| {
            words.iter().all(|(offset, wanted)| {
                let mut tokens = tokens.iter();
                tokens.any(|(position, of, token)| {
                    (*position, of) == (start + offset, column) && self.finds(wanted, token)
                })
            })
        };
        let is_within = |column: usize| within.is_none_or(|within| within == column);
        let mut starts = tokens.iter();
        (!words.is_empty())
            .then(|| starts.any(|(start, column, _)| is_within(*column) && begins(start, column)))
    }

    /// Frequencies of the scored terms in a document, repeats one by one.
    fn frequencies(&self, query: &Query, tokens: &[(u32, usize, String)]) -> Vec<u32> {
        let mut all = self.mentions(query, tokens);
        if all.iter().any(|(is_stop_word, _)| !is_stop_word) {
            all.retain(|(is_stop_word, _)| !is_stop_word);
        }
        all.into_iter().map(|(_, frequency)| frequency).collect()
    }

    /// For each term outside of NOT: whether it is a plain stop word, and its frequency in a document.
    fn mentions(&self, query: &Query, tokens: &[(u32, usize, String)]) -> Vec<(bool, u32)> {
        let words = match query {
            Query::Not(_) => return Vec::new(),
            Query::In(_, _, inner) => return self.mentions(inner, tokens),
            Query::And(list) | Query::Or(list) => {
                let list = list.iter();
                return list.flat_map(|q| self.mentions(q, tokens)).collect();
            }
            Query::Prefix(text) => self.words(text, true),
            Query::Word(text) | Query::Phrase(text) => self.words(text, false),
            Query::Fuzzy(..) | Query::Near(..) | Query::Boost(..) => unreachable!("not generated"),
        };
        let count = |(_, wanted): &(u32, Wanted)| {
            let is_stop_word = matches!(
                (query, wanted),
                (Query::Word(_), Wanted::Stem(stem)) if self.analyzer.is_unscored_stop_word(stem)
            );
            let tokens = tokens.iter();
            let found = tokens.filter(|(_, _, token)| self.finds(wanted, token));
            (is_stop_word, found.count() as u32)
        };
        words.iter().map(count).collect()
    }

    fn scores(&self, query: &Query, model: &Model) -> BTreeMap<u32, f64> {
        let documents: BTreeMap<u32, _> = model
            .iter()
            .filter_map(|(id, text)| Some((*id, analysed(text)?)))
            .collect();
        let frequencies: BTreeMap<u32, Vec<u32>> = documents
            .iter()
            .map(|(id, tokens)| (*id, self.frequencies(query, tokens)))
            .collect();
        let count = documents.len() as f64;
        let mean = documents.values().map(Vec::len).sum::<usize>() as f64 / count;
        let score = |id: &u32| {
            let length = documents[id].len() as f64;
            let terms = frequencies[id].iter().enumerate();
            let terms = terms.filter(|(_, tf)| **tf > 0).map(|(term, tf)| {
                let holders = frequencies.values().filter(|of| of[term] > 0);
                let df = holders.count() as f64;
                let idf = (1.0 + (count - df + 0.5) / (df + 0.5)).ln();
                let tf = f64::from(*tf);
                idf * tf * 2.2 / (tf + 1.2 * (0.25 + 0.75 * length / mean))
            });
            terms.fold(0.0, |sum, score| sum + score)
        };
        documents.keys().map(|id| (*id, score(id))).collect()
    }
}

// What random runs are made of.

const WORDS: [&str; 21] = [
    "run",
    "running",
    "Runs",
    "debug",
    "debugging",
    "debugger",
    "memory",
    "memories",
    "a",
    "the",
    "École",
    "x86",
    "xray",
    "ΣΑΣ",
    "a-b",
    "loooooooooooooooooooooooooooooooooooooooong",
    "東京",
    "東京都",
    "京都",
    "京",
    "x86年",
];

fn word() -> impl Strategy<Value = String> {
    prop::sample::select(WORDS.to_vec()).prop_map(str::to_owned)
}

fn words(max: usize) -> impl Strategy<Value = String> {
    let between = prop::sample::select(vec![" ", ", ", "_", " ... "]);
    prop::collection::vec((word(), between), 0..max).prop_map(|list| {
        let parts = list
            .iter()
            .map(|(word, between)| format!("{word}{between}"));
        parts.collect()
    })
}

fn texts() -> impl Strategy<Value = Text> {
    let column = |max| prop::option::weighted(0.8, words(max));
    (column(4), column(14)).prop_map(|(title, body)| [title, body])
}

pub(super) fn queries() -> impl Strategy<Value = Query> {
    let prefix = prop::sample::select(vec![
        "r", "Deb", "debugg", "mem", "x", "é", "zz", "a-b", "run me", "東京", "京", "年x",
    ]);
    let leaf = prop_oneof![
        4 => word().prop_map(Query::Word),
        2 => prefix.prop_map(|p| Query::Prefix(p.to_owned())),
        3 => words(4).prop_map(Query::Phrase),
    ];
    leaf.prop_recursive(3, 12, 3, |inner| {
        let list = || prop::collection::vec(inner.clone(), 0..4);
        prop_oneof![
            list().prop_map(|list| if list.is_empty() {
                Query::Or(Vec::new())
            } else {
                Query::And(list)
            }),
            list().prop_map(Query::Or),
            (0usize..2, inner.clone())
                .prop_map(|(column, query)| { Query::In(column, "c".to_owned(), Box::new(query)) }),
            inner.clone().prop_map(|query| Query::Not(Box::new(query))),
        ]
    })
}

fn ids() -> impl Strategy<Value = u32> {
    (0u32..3, 1u32..12).prop_map(|(block, low)| block << 16 | low)
}

pub(super) fn writes(max: usize) -> impl Strategy<Value = Vec<(u32, Option<Text>)>> {
    let write = (ids(), prop::option::weighted(0.8, texts()));
    prop::collection::vec(write, 0..max)
}

pub(super) fn limits() -> impl Strategy<Value = Limits> {
    let units = prop_oneof![1u32..40, Just(10_000)];
    (1usize..8, 2usize..4, units).prop_map(|(tail_documents, fan_in, apply_units)| Limits {
        tail_documents,
        page_bytes: 64,
        fan_in,
        apply_units,
    })
}

/// Writes all rows, with maintenance now and then.
pub(super) fn filled(
    index: &mut FullText,
    writes: Vec<(u32, Option<Text>)>,
    work: &[u32],
) -> Model {
    let mut model = Model::new();
    for (at, (id, new)) in writes.into_iter().enumerate() {
        write(index, &mut model, id, new);
        if let Some(units) = work.get(at % (work.len() + 1)) {
            index.maintenance(&Budget::new(*units)).unwrap();
        }
    }
    model
}

pub(super) fn rank(query: &Query, statistics: Option<TextStatistics>) -> IndexRank {
    IndexRank::Text(Rank {
        query: Arc::new(query.clone()),
        statistics: statistics.map(Arc::new),
        of: None,
        partitions: None,
    })
}

pub(super) fn of_rows(index: &FullText, model: &Model) -> Hashes {
    let mut hashes = Hashes::new();
    for (id, text) in model {
        let stored = encode(text);
        let view = RowView::new(&stored).unwrap();
        let hash = index.row_hash(Surrogate::new(*id).unwrap(), &view).unwrap();
        mix(&mut hashes, *id, hash);
    }
    hashes
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(nodedb_testing::cases(150)))]

    #[test]
    fn sources_equal_a_scan(
        english in any::<bool>(),
        limits in limits(),
        load in writes(50),
        work in prop::collection::vec(1u32..200, 0..4),
        churn in writes(12),
        queries in prop::collection::vec(queries(), 1..5),
        wanted in prop::option::of(prop::collection::btree_set(0u16..14, 0..10)),
        units in prop_oneof![Just(1u32), 1u32..60, Just(10_000)],
    ) {
        let mut index = open(english, limits);
        let oracle = Oracle { analyzer: analyzer(if english { "english" } else { "simple" }) };
        let mut model = filled(&mut index, load, &work);
        let mut churn = churn.into_iter();
        for query in &queries {
            let op = IndexOp::Text(Op { query: Arc::new(query.clone()) });
            let mut source = index.source(&op).unwrap();
            // Rows that change from here on are corrected by the caller.
            let mut steady = model.clone();
            let mut between = |index: &mut FullText, steady: &mut Model, model: &mut Model| {
                index.maintenance(&Budget::new(units)).unwrap();
                if let Some((id, new)) = churn.next() {
                    steady.remove(&id);
                    write(index, model, id, new);
                }
            };
            let truth = |id: &u32, rows: &Model| oracle.holds(query, &rows[id]);
            for block in 0..3u16 {
                let next = finish(
                    &mut index,
                    units,
                    |index, turn| index.poll_next_block(&mut source, block, turn),
                    |index| between(index, &mut steady, &mut model),
                );
                let mut rows = steady.keys().filter(|id| (**id >> 16) as u16 >= block);
                let first = rows.find(|id| truth(id, &steady) == Some(true));
                if let Some(first) = first {
                    prop_assert!(next.is_some_and(|next| next <= (first >> 16) as u16));
                }
                let wanted: Option<BlockSet> = wanted.as_ref().map(|w| w.iter().copied().collect());
                let got = finish(
                    &mut index,
                    units,
                    |index, turn| index.poll_block(&mut source, block, wanted.as_ref(), turn),
                    |index| between(index, &mut steady, &mut model),
                );
                let asked = |low: u16| wanted.as_ref().is_none_or(|w| w.contains(low));
                for id in steady.keys().filter(|id| (**id >> 16) as u16 == block) {
                    let low = *id as u16;
                    if asked(low) {
                        let expected = truth(id, &steady);
                        prop_assert_eq!(got.yes.contains(low), expected == Some(true), "{:x}", id);
                        prop_assert_eq!(got.unknown.contains(low), expected.is_none());
                    }
                }
                for low in got.yes.iter().chain(got.unknown.iter()) {
                    let id = u32::from(block) << 16 | u32::from(low);
                    prop_assert!(!asked(low) || model.contains_key(&id) || !steady.contains_key(&id));
                }
            }
            for (id, text) in &model {
                let stored = encode(text);
                let view = RowView::new(&stored).unwrap();
                prop_assert_eq!(index.matches(&source, &view).unwrap(), truth(id, &model));
            }
        }
    }

    #[test]
    fn rankings_equal_a_scan(
        limits in limits(),
        load in writes(50),
        work in prop::collection::vec(1u32..200, 0..4),
        query in queries(),
        elsewhere in writes(10),
        allowed in prop::collection::btree_set(ids(), 0..40),
        many in any::<bool>(),
        k in 0usize..12,
        units in prop_oneof![Just(1u32), 1u32..60, Just(10_000)],
    ) {
        let mut index = open(true, limits);
        let oracle = Oracle { analyzer: analyzer("english") };
        let model = filled(&mut index, load, &work);
        // Another shard, with rows of its own.
        let mut other = open(true, limits);
        let elsewhere = filled(&mut other, elsewhere, &[]);
        let all: Model = elsewhere
            .iter()
            .map(|(id, text)| (id | 1 << 31, text.clone()))
            .chain(model.clone())
            .collect();
        let scores = oracle.scores(&query, &all);
        let mut statistics = TextStatistics::default();
        for index in [&mut index, &mut other] {
            let mut ranking = index.ranking(&rank(&query, None)).unwrap();
            let part = finish(
                index,
                units,
                |index, turn| index.poll_statistics(&mut ranking, None, turn),
                |index| { index.maintenance(&Budget::new(units)).unwrap(); },
            );
            statistics.merge(&part);
        }
        let mut ranking = index.ranking(&rank(&query, Some(statistics))).unwrap();
        for (id, text) in &model {
            let stored = encode(text);
            let score = index.score(&ranking, &RowView::new(&stored).unwrap()).unwrap();
            match (score, scores.get(id)) {
                (Some(score), Some(expected)) => prop_assert!((score - expected).abs() < 1e-9),
                (score, expected) => prop_assert_eq!(score, expected.copied()),
            }
        }
        // Many rows of a block take another way than few.
        let fill = if many { 100u32..200 } else { 0..0 };
        let allowed: RowSet = allowed.into_iter().filter(|id| model.contains_key(id)).chain(fill).collect();
        let ranked = finish(
            &mut index,
            units,
            |index, turn| index.poll_rank(&mut ranking, &allowed, k, turn),
            |index| { index.maintenance(&Budget::new(units)).unwrap(); },
        );
        let mut expected: Vec<(f64, u32)> = allowed
            .iter()
            .filter_map(|id| Some((*scores.get(&id)?, id)))
            .collect();
        expected.sort_by(|a, b| b.0.total_cmp(&a.0).then(a.1.cmp(&b.1)));
        prop_assert!(ranked.rows.is_sorted_by(|a, b| a.0 >= b.0));
        for (score, id) in &ranked.rows {
            prop_assert!((scores[id] - score).abs() < 1e-9);
            let stored = encode(&model[id]);
            let alone = index.score(&ranking, &RowView::new(&stored).unwrap()).unwrap();
            prop_assert_eq!(alone, Some(*score));
        }
        let worst = k.min(expected.len()).checked_sub(1).map(|at| expected[at].0);
        let kept = expected.iter().filter(|(score, _)| worst.is_some_and(|w| *score > w + 1e-9));
        let got: BTreeSet<u32> = ranked.rows.iter().map(|(_, id)| *id).collect();
        for (_, id) in kept {
            prop_assert!(got.contains(id));
        }
        prop_assert!(ranked.rows.len() >= k.min(expected.len()));
        prop_assert!(ranked.rows.iter().all(|(s, _)| worst.is_some_and(|w| *s > w - 1e-9)));
        prop_assert_eq!(got.len(), ranked.rows.len());
    }

    #[test]
    fn hashes_tell_a_wrong_entry(
        limits in limits(),
        load in writes(50),
        work in prop::collection::vec(1u32..200, 0..4),
        units in prop_oneof![Just(1u32), 1u32..60, Just(10_000)],
    ) {
        let mut index = open(true, limits);
        let model = filled(&mut index, load, &work);
        let of_entries = |index: &mut FullText| {
            let (mut hash_scan, mut hashes) = (TextHashScan::default(), Hashes::new());
            finish(
                index,
                units,
                |index, turn| index.poll_hashes(&mut hash_scan, &mut hashes, turn),
                |index| { index.maintenance(&Budget::new(units)).unwrap(); },
            );
            hashes
        };
        prop_assert_eq!(of_rows(&index, &model), of_entries(&mut index));
        finish_merges(&mut index, units);
        prop_assert_eq!(of_rows(&index, &model), of_entries(&mut index));
        if let Some(id) = model.keys().next() {
            // The index has been told of another text than the row has.
            let mut told = model.clone();
            write(&mut index, &mut told, *id, Some([Some("other words".to_owned()), None]));
            prop_assert_ne!(of_rows(&index, &model), of_entries(&mut index));
        }
    }

    #[test]
    fn nothing_is_left_of_rows_that_went(
        limits in limits(),
        load in writes(40),
        work in prop::collection::vec(1u32..200, 0..4),
    ) {
        let mut index = open(true, limits);
        let mut model = filled(&mut index, load, &work);
        for id in model.clone().into_keys() {
            write(&mut index, &mut model, id, None);
        }
        finish_merges(&mut index, 50);
        let state = index.state.get_mut();
        prop_assert_eq!(state.backlog.bytes(), 0);
        prop_assert!(state.corpus.documents().is_empty() && state.corpus.nulls().is_empty());
        prop_assert_eq!(state.corpus.length(), 0);
        prop_assert_eq!(state.corpus.tail().bytes(), 0);
        // A run without live documents goes, and a sealed tail becomes no run without one.
        prop_assert_eq!(state.corpus.parts().len(), 1);
        prop_assert_eq!(index.pages.count(), 0);
    }
}

#[test]
fn applying_twice_is_applying_once() {
    let mut index = open(true, Limits::default());
    let text = |text: &str| encode(&[Some(text.to_owned()), None]);
    let (one, two) = (text("one"), text("two two"));
    let (one, two) = (RowView::new(&one).unwrap(), RowView::new(&two).unwrap());
    let row = Surrogate::new(7).unwrap();
    for _ in 0..2 {
        index.write(row, None, Some(&one)).unwrap();
        assert_eq!(index.state.get_mut().corpus.length(), 1);
    }
    // An update of a row that a build has not reached, and the build reaching it afterwards.
    let other = Surrogate::new(8).unwrap();
    index.write(other, Some(&one), Some(&two)).unwrap();
    index.write(other, None, Some(&two)).unwrap();
    assert_eq!(index.state.get_mut().corpus.length(), 3);
    for _ in 0..2 {
        index.write(row, Some(&one), None).unwrap();
        index.write(other, Some(&two), None).unwrap();
        let corpus = &mut index.state.get_mut().corpus;
        assert_eq!((corpus.length(), corpus.tail().tokens()), (0, 0));
    }
}

/// A text of about the size with words that are all different.
pub(super) fn large(bytes: usize) -> String {
    let words = (0..bytes / 7).map(|n| format!("w{n:05x} "));
    words.collect()
}

#[test]
fn a_large_row_takes_many_turns_and_no_reader_misses_it() {
    let mut index = open(true, Limits::default());
    let mut model = Model::new();
    write(
        &mut index,
        &mut model,
        1,
        Some([Some(large(400_000)), None]),
    );
    // What comes behind it waits with it, in order.
    write(
        &mut index,
        &mut model,
        2,
        Some([Some("w00000 small".to_owned()), None]),
    );
    assert!(!index.state.get_mut().backlog.is_empty());
    let query = Arc::new(parse("w00000", &[]).unwrap());
    let mut source = index.source(&IndexOp::Text(Op { query })).unwrap();
    let mut turns = 0;
    let units = 5_000;
    let mut overdrawn = 0;
    let truth = loop {
        let budget = Budget::new(units);
        let turn = Turn {
            budget: &budget,
            waker: Waker::noop(),
        };
        let polled = index.poll_block(&mut source, 0, None, &turn);
        overdrawn = overdrawn.max(budget.overdrawn());
        match polled {
            Poll::Ready(truth) => break truth.unwrap(),
            Poll::Pending => turns += 1,
        }
    };
    assert!(truth.yes.iter().eq([1, 2]));
    assert!(
        turns > 20,
        "57,000 new words are more than {turns} turns' work"
    );
    assert!(overdrawn < 2_000, "a piece overdrew {overdrawn} units");
    assert_eq!(index.state.get_mut().backlog.bytes(), 0);
    // Taking it out again is cut as well.
    write(&mut index, &mut model, 1, None);
    assert!(!index.state.get_mut().backlog.is_empty());
    finish_merges(&mut index, units);
    assert_eq!(index.state.get_mut().corpus.tail().tokens(), 2);
}

#[test]
fn writers_of_large_rows_are_held_back() {
    let mut index = open(true, Limits::default());
    let mut model = Model::new();
    for id in 1..5 {
        write(
            &mut index,
            &mut model,
            id,
            Some([Some(large(400_000)), None]),
        );
    }
    let held = index.state.get_mut().backlog.bytes();
    assert!(held > BACKLOG_BYTES);
    let budget = Budget::new(100);
    let turn = Turn {
        budget: &budget,
        waker: Waker::noop(),
    };
    assert!(index.poll_ready(&turn).is_pending());
    assert!(index.bytes() > held);
    finish_merges(&mut index, 5_000);
    assert!(index.poll_ready(&turn).is_ready());
}

fn found(index: &mut FullText, query: &str) -> Vec<u16> {
    let query = Arc::new(parse(query, &["title", "body"]).unwrap());
    let mut source = index.source(&IndexOp::Text(Op { query })).unwrap();
    let poll = |index: &FullText, turn: &Turn<'_>| index.poll_block(&mut source, 0, None, turn);
    let truth = finish(index, 1000, poll, |_| {});
    truth.yes.iter().collect()
}

/// Words of more bytes than a token has, in tails and in runs.
#[test]
fn long_words_are_found_whole_and_by_their_beginning() {
    let mut index = open(true, Limits::default());
    let mut model = Model::new();
    let base = "9f86d081884c7d65".repeat(20);
    let texts = [
        format!("sum {base} of setup"),
        format!("sum {base}0 of setup"),
        format!("sum {} of setup", &base[..40]),
        format!("sum {} of setup", &base[..64]),
    ];
    for (id, text) in (1..).zip(&texts) {
        let text = [None, Some(text.clone())];
        write(&mut index, &mut model, id, Some(text));
    }
    for _ in 0..2 {
        assert_eq!(found(&mut index, &base), [1]);
        assert_eq!(found(&mut index, &format!("\"sum {base}0 of\"")), [2]);
        assert_eq!(found(&mut index, &base[..64].to_uppercase()), [4]);
        assert_eq!(found(&mut index, &format!("{}*", &base[..41])), [1, 2, 4]);
        assert_eq!(found(&mut index, &format!("{}*", &base[..199])), [1, 2]);
        assert_eq!(found(&mut index, &format!("{}*", &base[..200])), [1, 2]);
        finish_merges(&mut index, 500);
        index.state.get_mut().corpus.seal();
        finish_merges(&mut index, 500);
    }
}

#[test]
fn very_long_queries() {
    let mut index = open(true, Limits::default());
    let mut model = Model::new();
    let text = "東京都".repeat(2000);
    write(&mut index, &mut model, 1, Some([None, Some(text.clone())]));
    assert_eq!(found(&mut index, &"東京都".repeat(600)), [1]);
    for long in [format!("a OR {text}"), text, "a".repeat(201) + "*"] {
        let query = Arc::new(parse(&long, &[]).unwrap());
        let refused = index.source(&IndexOp::Text(Op { query })).err();
        let code = refused.map(|failure| failure.code());
        assert_eq!(code, Some(nodedb_types::SqlState::StatementTooComplex));
    }
}

#[test]
fn other_ops_are_refused() {
    let index = open(true, Limits::default());
    let op = IndexOp::Ordered(nodedb_bridge::op::ordered::Op::IsNull);
    assert!(index.source(&op).is_err());
    let query = parse("a", &[]).unwrap();
    let mut ranking = index.ranking(&rank(&query, None)).unwrap();
    let budget = Budget::new(100);
    let turn = Turn {
        budget: &budget,
        waker: Waker::noop(),
    };
    let ranked = index.poll_rank(&mut ranking, &RowSet::new(), 3, &turn);
    assert!(matches!(ranked, Poll::Ready(Err(_))));
}

#[test]
fn a_tail_that_is_being_merged_goes_in_pieces() {
    let limits = Limits {
        tail_documents: 1,
        fan_in: 2,
        ..Limits::default()
    };
    let mut index = open(true, limits);
    let mut model = Model::new();
    write(&mut index, &mut model, 1, Some([Some(large(70_000)), None]));
    while !index.state.get_mut().backlog.is_empty() {
        let _ = index.maintenance(&Budget::new(500)).unwrap();
    }
    let pieces = |index: &mut FullText| {
        let turns = std::iter::repeat_with(|| index.dismantle(&Budget::new(500)).is_err());
        turns.take_while(|more| *more).count()
    };
    // The tail is sealed, and half of its run is made.
    (0..100).for_each(|_| assert!(index.maintenance(&Budget::new(500)).unwrap()));
    let of_tail = 10_000 * 3 * 4 / 500;
    let turns = pieces(&mut index);
    assert!(turns > of_tail * 9 / 10, "{turns}");
    assert_eq!(index.state.get_mut().corpus.retired(), 0);
}
