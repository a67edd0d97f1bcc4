//! Rankings from postings against the scores of single rows, with enough rows for blocks to be skipped.

use nodedb_bridge::op::text::{Op, parse};

use super::tests::{Model, encode, finish, finish_merges, open, rank, write};
use super::*;
use crate::index::testing::Driven;
use crate::io::sim::Rng;

/// Word 0 is in most documents, and each further one in fewer.
fn word(rng: &mut Rng) -> String {
    let most = 1 + rng.below(40);
    format!("word{}", rng.below(most))
}

/// Rows in several windows, in runs with dead rows and in the tail. A few have wide postings.
fn filled(rng: &mut Rng) -> (FullText, Model) {
    let limits = Limits {
        tail_documents: 400,
        page_bytes: 1024,
        ..Limits::default()
    };
    let (mut index, mut model) = (open(true, limits), Model::new());
    for at in 0..2500u32 {
        let words = (0..1 + rng.below(12)).map(|_| word(rng) + " ");
        let text = words
            .collect::<String>()
            .repeat(if at.is_multiple_of(900) { 300 } else { 1 });
        let row = 1 + rng.below(3000) as u32 * 25;
        write(&mut index, &mut model, row, Some([None, Some(text)]));
        if at.is_multiple_of(100) {
            finish_merges(&mut index, 5000);
        }
    }
    (index, model)
}

#[test]
fn skipping_loses_no_row_and_changes_no_score() {
    let rng = &mut Rng::new(1);
    let (mut index, model) = filled(rng);
    let rows: Vec<_> = model.iter().map(|(id, text)| (*id, encode(text))).collect();
    let (mut scored, mut matching) = (0, 0);
    for round in 0..nodedb_testing::by_level(12usize, 48) {
        let words: Vec<_> = (0..1 + rng.below(3)).map(|_| word(rng)).collect();
        let query = parse(&words.join([" OR ", " AND "][round % 2]), &[]).unwrap();
        let (k, units) = (1 + rng.below(10) as usize, 1 + rng.below(300) as u32);
        let allowed = rows.iter().step_by([1, 3, 60][round % 3]);
        let set: RowSet = allowed.clone().map(|(id, _)| *id).collect();

        let mut counting = index.ranking(&rank(&query, None)).unwrap();
        let count =
            |index: &FullText, turn: &Turn<'_>| index.poll_statistics(&mut counting, None, turn);
        let statistics = finish(&mut index, units, count, |_| {});
        let mut ranking = index.ranking(&rank(&query, Some(statistics))).unwrap();
        let query = Arc::new(query);
        let source = index.source(&IndexOp::Text(Op { query })).unwrap();
        assert!(index.restrict(&mut ranking, &source));

        let mut expected = Vec::new();
        for (id, row) in allowed {
            let row = RowView::new(row).unwrap();
            if index.matches(&source, &row).unwrap() == Some(true) {
                expected.push((index.score(&ranking, &row).unwrap().unwrap(), *id));
            }
        }
        let by_score = |a: &(f64, u32), b: &(f64, u32)| b.0.total_cmp(&a.0).then(a.1.cmp(&b.1));
        expected.sort_by(by_score);
        matching += expected.len() as u64;
        let mut least = expected.get(k - 1).map_or(0.0, |(score, _)| *score);
        if let Some((floor, _)) = expected.get(k / 2).filter(|_| round % 4 < 2) {
            index.confine(&mut ranking, *floor);
            least = *floor;
        }
        expected.retain(|(score, _)| *score >= least);

        let poll = |index: &FullText, turn: &Turn<'_>| index.poll_rank(&mut ranking, &set, k, turn);
        let mut ranked = finish(&mut index, units, poll, |index| {
            index.maintenance(&Budget::new(units)).unwrap();
        });
        ranked.rows.sort_by(by_score);
        assert_eq!(ranked.rows, expected, "{words:?}, round {round}");
        scored += ranked.scored;
    }
    assert!(
        scored * 2 < matching,
        "{scored} of {matching} rows were scored"
    );
}
