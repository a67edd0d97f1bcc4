//! The laws of the merge, on the states that random histories of several nodes reach.

use proptest::prelude::*;

use super::*;
use crate::Op;

const NODES: usize = 4;
const VALUE_MAX: i128 = i64::MAX as i128;
/// Two texts and a counter.
const FIELDS: [usize; 3] = [1, 2, 3];
const COUNTERS: [Option<i128>; 3] = [None, None, Some(VALUE_MAX)];

/// One node's copy of one row.
#[derive(Clone, Debug, Default)]
struct Node {
    writer: Writer,
    /// The number of its restarts.
    run: u64,
    values: Option<Vec<Plain>>,
    stamps: Stamps,
}

fn key() -> Vec<String> {
    vec!["1".to_owned()]
}

fn text(value: u8) -> Plain {
    Plain::Text((value > 0).then(|| value.to_string()))
}

impl Node {
    fn new(writer: Writer) -> Node {
        Node {
            writer,
            ..Node::default()
        }
    }

    /// A copy with a row from before sync.
    fn with(writer: Writer, value: u8, count: i128) -> Node {
        Node {
            values: Some(vec![text(value), text(value), Plain::Count(Some(count))]),
            ..Node::new(writer)
        }
    }

    fn id(&self) -> Writer {
        match self.run {
            0 => self.writer,
            run => writer_id(self.writer, run << 40),
        }
    }

    fn row(&self) -> Row {
        match &self.values {
            Some(values) => (self.stamps).present(
                key(),
                FIELDS.into_iter().zip(values.clone()).collect(),
                self.writer,
                &[],
            ),
            None => self.stamps.absent(key()),
        }
    }

    fn count(&self) -> Option<i128> {
        match self.values.as_ref()?[2] {
            Plain::Count(count) => count,
            Plain::Text(_) => None,
        }
    }

    fn stamp(
        &mut self,
        op: Op,
        fields: &[usize],
        amount: i128,
        now_us: u64,
    ) -> Result<(), crate::Error> {
        let addition = Addition {
            field: FIELDS[2],
            amount,
            value_max: VALUE_MAX,
            now: 10 * self.writer + now_us,
            runs_kept: RUNS_KEPT,
            since: if self.count() == Some(amount) {
                10 * self.writer + now_us
            } else {
                self.writer
            },
        };
        let write = Write {
            op,
            writer: self.id(),
            fields: fields.to_vec(),
            additions: Vec::from_iter((amount != 0).then_some(addition)),
            key: key(),
        };
        self.stamps.write(&write, now_us)
    }

    /// Sets one text and adds to the counter. It inserts the row if there is none.
    fn write(&mut self, cell: usize, value: u8, amount: i128, now_us: u64) {
        let (op, fields) = match self.values {
            Some(_) => (Op::Update, &FIELDS[cell..=cell]),
            None => (Op::Insert, &FIELDS[..2]),
        };
        let count = Plain::Count(Some(self.count().unwrap_or(0) + amount));
        let values = self.values.get_or_insert_with(|| vec![text(0); 3]);
        (values[cell], values[2]) = (text(value), count);
        self.stamp(op, fields, amount, now_us).unwrap();
    }

    fn delete(&mut self, now_us: u64) {
        if self.values.take().is_some() {
            self.stamp(Op::Delete, &[], 0, now_us).unwrap();
        }
    }

    fn pull(&mut self, theirs: &Row) -> Vec<Loss> {
        let mut row = self.row();
        let is_new = !row.survives(theirs);
        let losses = row.merge(theirs).unwrap();
        if row != self.row() {
            self.values = (row.exists()).then(|| row.cells.iter().map(Cell::plain).collect());
            self.stamps.store(&row, &FIELDS, is_new);
        }
        assert_eq!(self.row(), row, "what is stored gives the merged state");
        losses
    }
}

#[derive(Clone, Debug)]
enum Step {
    Write(usize, u8, i128),
    Delete,
    Pull(usize),
}

/// Each step has its node, and the reading of that node's clock. Clocks jump back and often tie.
type History = Vec<(usize, u64, Step)>;

fn histories(deletions: u32) -> impl Strategy<Value = History> {
    let step = prop_oneof![
        6 => (0..2_usize, 0..4_u8, -3..4_i128).prop_map(|(cell, value, amount)| Step::Write(cell, value, amount)),
        deletions => Just(Step::Delete),
        4 => (0..NODES).prop_map(Step::Pull),
    ];
    prop::collection::vec((0..NODES, 1..6_u64, step), 0..40)
}

/// Each node may begin with a row from before sync.
fn starts() -> impl Strategy<Value = Vec<Node>> {
    let start = prop::option::of((0..3_u8, -2..3_i128));
    prop::collection::vec(start, NODES).prop_map(|all| {
        let node = |(writer, start): (u64, Option<(u8, i128)>)| match start {
            Some((value, count)) => Node::with(writer, value, count),
            None => Node::new(writer),
        };
        (1..).zip(all).map(node).collect()
    })
}

/// Returns every state that a node has had.
fn play(nodes: &mut [Node], history: &History) -> Vec<Row> {
    let mut states = Vec::from_iter(nodes.iter().map(Node::row));
    for (at, now_us, step) in history {
        match *step {
            Step::Write(cell, value, amount) => nodes[*at].write(cell, value, amount, *now_us),
            Step::Delete => nodes[*at].delete(*now_us),
            Step::Pull(from) => drop(nodes[*at].pull(&nodes[from].row())),
        }
        states.push(nodes[*at].row());
    }
    states
}

/// Pulls along a line of nodes, there and back. The first round spreads the deletions, which can change the winners.
fn exchange(nodes: &mut [Node]) {
    let there = (1..nodes.len()).map(|at| (at, at - 1));
    let round = there.clone().chain(there.rev().map(|(a, b)| (b, a)));
    for (at, from) in round.clone().chain(round) {
        nodes[at].pull(&nodes[from].row());
    }
}

fn merged(a: &Row, b: &Row) -> Row {
    let mut row = a.clone();
    row.merge(b).unwrap();
    row
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn the_merge_of_peers_is_commutative_associative_and_idempotent(
        mut nodes in starts(),
        history in histories(2),
        picks in any::<[prop::sample::Index; 3]>(),
    ) {
        let states = play(&mut nodes, &history);
        let [a, b, c] = picks.map(|pick| pick.get(&states));
        prop_assert_eq!(&merged(a, a), a);
        prop_assert_eq!(merged(a, b), merged(b, a));
        let (left, right) = (merged(&merged(a, b), c), merged(a, &merged(b, c)));
        prop_assert_eq!((left.exists(), &left.inserts), (right.exists(), &right.inserts));
        if left.deleted.is_empty() {
            prop_assert_eq!(left, right);
        }
    }

    #[test]
    fn a_deletion_removes_only_the_inserts_that_it_has_seen(history in histories(4)) {
        let mut nodes = Vec::from_iter((1..).take(NODES).map(Node::new));
        // For each node, the numbers of the inserts that it has received, and of those that it knows to be deleted.
        let mut known = [[0_u64; 2]; NODES];
        for (number, step) in history.into_iter().enumerate() {
            let at = step.0;
            match step.2 {
                Step::Write(..) if nodes[at].values.is_none() => known[at][0] |= 1 << number,
                Step::Write(..) => {}
                Step::Delete => known[at][1] = known[at][0],
                Step::Pull(from) => known[at] = [0, 1].map(|set| known[at][set] | known[from][set]),
            }
            play(&mut nodes, &vec![step]);
            prop_assert_eq!(nodes[at].values.is_some(), known[at][0] != known[at][1]);
        }
    }

    #[test]
    fn peers_converge_on_valid_rows(mut nodes in starts(), history in histories(2)) {
        for row in play(&mut nodes, &history).iter().filter(|row| row.life > 0) {
            prop_assert_eq!(row.check(1, &COUNTERS, 0), Ok(()));
            prop_assert_eq!(&serde_json::from_str::<Row>(&crate::to_json(row)).unwrap(), row);
        }
        exchange(&mut nodes);
        for node in &nodes {
            prop_assert_eq!(node.row(), nodes[0].row());
        }
    }

    #[test]
    fn a_write_of_a_peer_wins_over_all_that_it_has_seen(mut nodes in starts(), history in histories(2)) {
        let states = play(&mut nodes, &history);
        exchange(&mut nodes);
        nodes[0].write(0, 9, 1, 1);
        let written = nodes[0].row();
        for old in &states {
            let row = merged(old, &written);
            prop_assert_eq!(&row.cells[0], &written.cells[0]);
            prop_assert!(row == written || !written.deleted.is_empty());
        }
        prop_assert_eq!(nodes[1].pull(&written), []);
    }

    #[test]
    fn a_peer_lists_its_value_unless_the_winner_has_replaced_it(history in histories(0)) {
        let mut nodes = Vec::from_iter((1..).take(NODES).map(|writer| Node::with(writer, 0, 0)));
        // Each write has a value of its own. This is the value that each has replaced.
        let mut replaced = std::collections::BTreeMap::new();
        let first = |node: &Node| format!("{:?}", node.values.as_ref().unwrap()[0]);
        for (value, (at, now_us, step)) in (1..).zip(history) {
            let old = first(&nodes[at]);
            let Step::Pull(from) = step else {
                nodes[at].write(0, value, 0, now_us);
                replaced.insert(first(&nodes[at]), old);
                continue;
            };
            let (own, theirs) = (nodes[at].row(), nodes[from].row());
            let losses = nodes[at].pull(&theirs);
            let is_ancestor = std::iter::successors(Some(&first(&nodes[at])), |own| replaced.get(*own)).any(|own| *own == old);
            let is_listed = losses.iter().any(|loss| format!("{:?}", loss.value) == old);
            let is_own = matches!(own.cells[0], Cell::Value(Stamp(_, writer), ..) if writer == nodes[at].writer);
            prop_assert!(!(is_listed && is_ancestor));
            prop_assert!(is_listed || is_ancestor || !is_own);
        }
    }

    #[test]
    fn a_counter_of_peers_is_the_sum_of_all_additions(history in histories(0)) {
        let mut nodes = Vec::from_iter((1..).take(NODES).map(Node::new));
        play(&mut nodes, &history);
        exchange(&mut nodes);
        let amount = |(.., step): &(_, _, Step)| match step {
            Step::Write(.., amount) => *amount,
            _ => 0,
        };
        prop_assert_eq!(nodes[0].count().unwrap_or(0), history.iter().map(amount).sum::<i128>());
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn the_sums_of_restarted_peers_stay_exact_and_few(
        steps in prop::collection::vec((0..3_usize, 0..12_usize, 1..9_i128), 0..300),
        picks in any::<[prop::sample::Index; 3]>(),
    ) {
        let mut nodes = Vec::from_iter((1..=3).map(|writer| Node { run: 1, ..Node::with(writer, 0, 0) }));
        let (mut states, mut sum) = (vec![nodes[0].row()], 0);
        for (at, step, amount) in steps {
            match step {
                from @ 0..3 => {
                    let theirs = nodes[from].row();
                    nodes[at].pull(&theirs);
                }
                _ => {
                    nodes[at].run += u64::from(step > 4);
                    nodes[at].write(0, 1, amount, 1);
                    sum += amount;
                }
            }
            states.push(nodes[at].row());
        }
        exchange(&mut nodes);
        prop_assert_eq!(nodes[0].count(), Some(sum));
        let row = nodes[0].row();
        prop_assert!(matches!(&row.cells[2], Cell::Counter(own) if own.tallies.len() <= 3 * (RUNS_KEPT + 1)));
        let [a, b, c] = picks.map(|pick| pick.get(&states));
        prop_assert_eq!(&merged(a, &row), &row);
        prop_assert_eq!(merged(a, b), merged(b, a));
        prop_assert_eq!(merged(&merged(a, b), c), merged(a, &merged(b, c)));
    }
}

#[test]
fn a_peer_that_is_rolled_back_loses_no_addition() {
    let add_in_runs = |node: &mut Node, first: u64, count: usize| {
        for run in (first..).take(count) {
            node.run = run;
            node.write(0, 1, 1, run);
        }
    };
    for before in [1, RUNS_KEPT, 40] {
        for lost in [0, 1, RUNS_KEPT, 40] {
            for after in 1..RUNS_KEPT {
                let (mut node, mut other) = (Node::with(1, 1, 0), Node::with(2, 1, 0));
                add_in_runs(&mut node, 1, before);
                // The snapshot is taken in the middle of a run.
                let mut copy = node.clone();
                node.write(0, 1, 1000, 99);
                add_in_runs(&mut node, 100, lost);
                other.pull(&node.row());
                add_in_runs(&mut copy, 200, after);
                copy.pull(&other.row());
                assert_eq!(copy.count(), Some((1000 + before + lost + after) as i128));
            }
        }
    }
}

#[test]
fn both_peers_list_the_loser_of_two_concurrent_writes() {
    let (mut a, mut b) = (Node::with(1, 1, 0), Node::with(2, 1, 0));
    a.write(0, 2, 0, 10);
    b.write(0, 3, 0, 20);
    let loss = Loss {
        cell: 0,
        value: text(2),
        stamp: Stamp(10, 1),
        is_deleted: false,
    };
    assert_eq!(b.pull(&a.row()), std::slice::from_ref(&loss));
    assert_eq!(a.pull(&b.row()), [loss]);
    assert_eq!(a.pull(&b.row()), []);
    a.delete(1);
    b.write(1, 4, 5, 99);
    let lost = Vec::from_iter(a.pull(&b.row()).into_iter().map(|own| own.value));
    assert_eq!(
        (a.values, lost),
        (None, vec![text(4), Plain::Count(Some(5))])
    );
}

#[test]
fn a_peer_from_a_dump_does_not_count_twice() {
    for (base, amount, added) in [
        (100, 10, 0),
        (0, 10, 1),
        (0, -10, 1),
        (100, -30, -1),
        (100, -100, 5),
    ] {
        let (mut original, mut loaded) = (Node::with(1, 1, base), Node::with(99, 1, base + amount));
        original.write(0, 1, amount, 5);
        loaded.write(0, 2, added, 5);
        original.pull(&loaded.row());
        assert_eq!(original.count(), Some(base + amount + added));
    }
}

#[test]
fn an_insert_of_a_peer_adds_to_a_count_from_before_sync() {
    for added in [0, 1] {
        let (mut old, mut new) = (Node::with(2, 1, 50), Node::new(1));
        old.write(0, 1, added, 5);
        new.write(0, 1, 1, 5);
        new.pull(&old.row());
        assert_eq!(new.count(), Some(51 + added));
    }
}

#[test]
fn the_rows_of_a_peer_are_bounded() {
    let mut node = Node::new(1);
    node.write(0, 1, 1, 5);
    let changes: [fn(&mut Row); 8] = [
        |row| row.life = u64::MAX,
        |row| row.life = 2,
        |row| row.key.clear(),
        |row| row.cells.swap(0, 2),
        |row| row.time_us = 0,
        |row| row.time_us = u64::MAX,
        |row| row.deleted.extend([Stamp(u64::MAX, 7)]),
        |row| {
            row.cells[2] = Cell::Counter(Counter {
                base: Some(0),
                written_us: 0,
                since: Some(0),
                tallies: [(1, Tally(5, i128::MIN))].into(),
            });
        },
    ];
    for change in changes {
        let mut row = node.row();
        change(&mut row);
        assert!(row.check(1, &COUNTERS, 5).is_err(), "{row:?}");
    }
    let too_large = node.stamp(Op::Update, &[], sum_max(VALUE_MAX), 6);
    assert_eq!(too_large.unwrap_err().code, "22003");
}

#[test]
fn the_digests_of_a_peer_shrink_to_those_of_fewer_buckets() {
    let (mut many, mut few) = (Digests::new(100), Digests::new(4));
    for hash in (1..=16_u64).map(|n| n.wrapping_mul(0x9e37_79b9_7f4a_7c15)) {
        many.add(hash, hash);
        few.add(hash, hash);
    }
    many.shrink(16);
    assert_eq!(Digests::try_from(String::from(many)), Ok(few));
    for text in [
        String::new(),
        "0".repeat(17),
        "0".repeat(48),
        "g".repeat(16),
    ] {
        assert!(Digests::try_from(text).is_err());
    }
}
