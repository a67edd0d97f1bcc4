//! Every mode against a join written row by row, over values that are equal without being alike.

use nodedb_expr::expr::Expr;
use nodedb_expr::function::compare::{CompareOp, order};
use nodedb_types::datetime::Interval;
use nodedb_types::numeric::Numeric;
use nodedb_types::{DataType, Result, SqlState, Value};

use super::{Case, Means, Relation, Row, column, spec};
use crate::run::join::program::Sizes;
use crate::run::join::{JoinKey, JoinMode, JoinSpec};
use crate::run::parallel::tests::started_tasks;

const MODES: [JoinMode; 10] = [
    JoinMode::Inner,
    JoinMode::Left,
    JoinMode::Right,
    JoinMode::Full,
    JoinMode::LeftSemi,
    JoinMode::LeftAnti,
    JoinMode::RightSemi,
    JoinMode::RightAnti,
    JoinMode::Mark,
    JoinMode::Single,
];

const OPS: [CompareOp; 6] = [
    CompareOp::Eq,
    CompareOp::NotEq,
    CompareOp::Lt,
    CompareOp::LtEq,
    CompareOp::Gt,
    CompareOp::GtEq,
];

/// Few values of each type, so that many are equal.
fn pools() -> Vec<(DataType, Vec<Value>)> {
    let numeric = |text: &str| Value::Numeric(Numeric::parse(text).expect("a number"));
    let jsonb = |text: &str| Value::Jsonb(text.to_owned());
    let text = |text: &str| Value::Text(text.to_owned());
    let interval = |months, days, micros| {
        Value::Interval(Interval {
            months,
            days,
            micros,
        })
    };
    let day = 86_400_000_000;
    vec![
        (DataType::Bool, vec![Value::Bool(true), Value::Bool(false)]),
        (DataType::Int2, [-1, 0, 1].map(Value::Int2).into()),
        (DataType::Int4, [i32::MIN, 0, 7].map(Value::Int4).into()),
        (DataType::Int8, [i64::MIN, 0, 1].map(Value::Int8).into()),
        (
            DataType::Float4,
            [0.0, -0.0, f32::NAN, -f32::NAN, -1.5]
                .map(Value::Float4)
                .into(),
        ),
        (
            DataType::Float8,
            [0.0, -0.0, f64::NAN, f64::INFINITY, -f64::INFINITY, 0.1]
                .map(Value::Float8)
                .into(),
        ),
        (
            DataType::Numeric(None),
            ["1", "1.0", "1.00", "-2.5", "0"].map(numeric).into(),
        ),
        (
            DataType::Numeric(Some((10, 2))),
            ["1", "1.00", "-2.5"].map(numeric).into(),
        ),
        (
            DataType::Text(None),
            ["", "a", "A", "é", "ab"].map(text).into(),
        ),
        (
            DataType::Bytea,
            vec![
                Value::Bytea(vec![]),
                Value::Bytea(vec![0]),
                Value::Bytea(vec![0, 0]),
            ],
        ),
        (
            DataType::Uuid,
            vec![
                Value::Uuid([0; 16]),
                Value::Uuid([255; 16]),
                Value::Uuid([7; 16]),
            ],
        ),
        (DataType::Date, [-1, 0, 1].map(Value::Date).into()),
        (
            DataType::TimestampTz,
            [-1, 0, 1].map(Value::TimestampTz).into(),
        ),
        (
            DataType::Interval,
            vec![
                interval(1, 0, 0),
                interval(0, 30, 0),
                interval(0, 29, day),
                interval(0, 0, 1),
                interval(0, -1, 0),
            ],
        ),
        (
            DataType::Jsonb,
            [
                "1",
                "1.0",
                "1.50",
                "\"1.50\"",
                "{\"a\": [1.0, \"\\\"1.0\"]}",
                "{\"a\": [1.00, \"\\\"1.0\"]}",
                "[]",
                "null",
            ]
            .map(jsonb)
            .into(),
        ),
        (
            DataType::Vector(Some(2)),
            vec![
                Value::Vector(vec![0.0, 1.0]),
                Value::Vector(vec![-0.0, 1.0]),
                Value::Vector(vec![-3.0, 0.0]),
            ],
        ),
    ]
}

/// A small generator of numbers (splitmix64).
struct Numbers(u64);

impl Numbers {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((z ^ (z >> 31)) % bound as u64) as usize
    }

    fn one_in(&mut self, n: usize) -> bool {
        self.below(n) == 0
    }

    fn of<T: Clone>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())].clone()
    }

    fn relation(&mut self, pools: &[(DataType, Vec<Value>)], rows_max: usize) -> Relation {
        let rows = if self.one_in(8) {
            0
        } else {
            self.below(rows_max) + 1
        };
        let mut value = |pool: &[Value]| {
            if self.one_in(5) {
                Value::Null
            } else {
                self.of(pool)
            }
        };
        let rows = (0..rows).map(|_| pools.iter().map(|(_, pool)| value(pool)).collect());
        let rows = rows.collect();
        Relation::new(pools.iter().map(|(t, _)| *t).collect(), rows)
    }

    fn case(&mut self, rows_max: &[usize]) -> Case {
        let all = pools();
        // The first column is there for the filter, the others are keys or compared.
        let mut pools = vec![all[2].clone()];
        pools.extend((0..3).map(|_| self.of(&all)));
        let rows_max = self.of(rows_max);
        let (left, right) = (
            self.relation(&pools, rows_max),
            self.relation(&pools, rows_max),
        );
        let mode = if self.one_in(3) {
            JoinMode::Mark
        } else {
            self.of(&MODES)
        };
        let types = left.types.clone();
        let operand = |at: usize| column(at, types[at]);
        let mut spec = spec(mode);
        let keys = self.below(3);
        for at in 1..=keys {
            spec.keys.push(JoinKey {
                left: operand(at),
                right: operand(at),
                nulls_match: self.one_in(3),
            });
        }
        if mode == JoinMode::Mark {
            for at in keys + 1..=keys + self.below(4 - keys) {
                let op = if self.one_in(2) {
                    CompareOp::Eq
                } else {
                    self.of(&OPS)
                };
                spec.compare.push((op, operand(at), operand(at)));
            }
        }
        if self.one_in(3) {
            let (l, r) = (
                column(0, DataType::Int4),
                column(types.len(), DataType::Int4),
            );
            spec.filter = Some(Expr::Compare(self.of(&OPS), Box::new(l), Box::new(r)));
        }
        let mut case = Case::new(left, right, spec);
        if self.one_in(2) {
            let shown = case.output_types().len();
            let shown = (0..self.below(4)).map(|_| self.below(shown)).collect();
            case.spec.output = Some(shown);
        }
        case.rows_per_batch = self.of(&[1, 3, 100]);
        case.sizes = Sizes {
            rows: self.of(&[1, 2, 7, 8192]),
            bytes: self.of(&[64, 1 << 20]),
            part_bits: self.of(&[1, 2, 4]),
        };
        case
    }
}

/// Keys and operands are plain columns.
fn value<'r>(e: &Expr, row: &'r Row) -> &'r Value {
    let Expr::Column { id, .. } = e else {
        panic!("{e:?} is no column");
    };
    &row[id.0 as usize]
}

fn compared(op: CompareOp, l: &Value, r: &Value) -> Option<bool> {
    (!l.is_null() && !r.is_null()).then(|| op.holds(order(l, r).expect("an order")))
}

/// `AND` with three values.
fn all(terms: impl Iterator<Item = Option<bool>>) -> Option<bool> {
    let terms: Vec<_> = terms.collect();
    if terms.contains(&Some(false)) {
        Some(false)
    } else {
        (!terms.contains(&None)).then_some(true)
    }
}

struct Naive<'a> {
    spec: &'a JoinSpec,
    left: &'a Relation,
    right: &'a Relation,
}

impl Naive<'_> {
    fn is_pair(&self, l: &Row, r: &Row) -> bool {
        let keys = self.spec.keys.iter().all(|key| {
            let (l, r) = (value(&key.left, l), value(&key.right, r));
            if l.is_null() || r.is_null() {
                key.nulls_match && l.is_null() && r.is_null()
            } else {
                compared(CompareOp::Eq, l, r) == Some(true)
            }
        });
        keys && self.spec.filter.as_ref().is_none_or(|filter| {
            let Expr::Compare(op, ..) = filter else {
                panic!("{filter:?} is no comparison");
            };
            compared(*op, &l[0], &r[0]) == Some(true)
        })
    }

    fn mark(&self, l: &Row, matches: &[&Row]) -> Value {
        let one = |r: &&Row| {
            let comparisons = self.spec.compare.iter();
            all(comparisons.map(|(op, left, right)| compared(*op, value(left, l), value(right, r))))
        };
        let results: Vec<Option<bool>> = matches.iter().map(one).collect();
        if results.contains(&Some(true)) {
            Value::Bool(true)
        } else if results.contains(&None) {
            Value::Null
        } else {
            Value::Bool(false)
        }
    }

    fn rows(&self) -> std::result::Result<Vec<Row>, SqlState> {
        let mode = self.spec.mode;
        let nulls = |relation: &Relation| vec![Value::Null; relation.types.len()];
        let mut rows: Vec<Row> = Vec::new();
        let mut matched = vec![false; self.right.rows.len()];
        for l in &self.left.rows {
            let pairs = self.right.rows.iter().map(|r| self.is_pair(l, r));
            let pairs: Vec<bool> = pairs.collect();
            matched.iter_mut().zip(&pairs).for_each(|(m, p)| *m |= p);
            let matches = self.right.rows.iter().zip(&pairs).filter(|(_, p)| **p);
            let matches: Vec<&Row> = matches.map(|(r, _)| r).collect();
            match mode {
                JoinMode::LeftSemi if !matches.is_empty() => rows.push(l.clone()),
                JoinMode::LeftAnti if matches.is_empty() => rows.push(l.clone()),
                JoinMode::Mark => rows.push([&l[..], &[self.mark(l, &matches)]].concat()),
                JoinMode::Single if matches.len() > 1 => {
                    return Err(SqlState::CardinalityViolation);
                }
                JoinMode::Left | JoinMode::Full | JoinMode::Single if matches.is_empty() => {
                    rows.push([&l[..], &nulls(self.right)].concat());
                }
                JoinMode::Inner
                | JoinMode::Left
                | JoinMode::Right
                | JoinMode::Full
                | JoinMode::Single => {
                    rows.extend(matches.iter().map(|r| [&l[..], &r[..]].concat()));
                }
                _ => {}
            }
        }
        for (r, matched) in self.right.rows.iter().zip(matched) {
            match mode {
                JoinMode::RightSemi if matched => rows.push(r.clone()),
                JoinMode::RightAnti if !matched => rows.push(r.clone()),
                JoinMode::Right | JoinMode::Full if !matched => {
                    rows.push([&nulls(self.left)[..], r].concat());
                }
                _ => {}
            }
        }
        let shown = |row: Row| match &self.spec.output {
            Some(shown) => shown.iter().map(|at| row[*at].clone()).collect(),
            None => row,
        };
        Ok(rows.into_iter().map(shown).collect())
    }
}

/// Printed, because NaN is not equal to itself.
fn printed(rows: std::result::Result<Vec<Row>, SqlState>) -> Vec<String> {
    match rows {
        Ok(rows) => rows.iter().map(|row| format!("{row:?}")).collect(),
        Err(code) => vec![code.code().to_owned()],
    }
}

fn wanted(case: &Case) -> Vec<String> {
    let naive = Naive {
        spec: &case.spec,
        left: &case.left,
        right: &case.right,
    };
    printed(naive.rows())
}

fn got(rows: Result<Vec<Row>>) -> Vec<String> {
    printed(rows.map_err(|failure| failure.code()))
}

#[test]
fn joins_are_what_they_are_row_by_row() {
    for seed in 0..nodedb_testing::by_level(125, 1000) {
        let case = Numbers(seed).case(&[4, 20, 60]);
        let rows = case.run(&Means::memory(64 << 20));
        assert_eq!(got(rows), wanted(&case), "seed {seed}: {:?}", case.spec);
    }
}

#[test]
fn workers_give_the_same_rows_in_the_same_order() {
    let means = Means::with_workers(true);
    for seed in 0..nodedb_testing::by_level(125, 1000) {
        let case = Numbers(seed).case(&[4, 20, 60]);
        let rows = case.run(&means);
        assert_eq!(got(rows), wanted(&case), "seed {seed}: {:?}", case.spec);
    }
    assert!(started_tasks(&means.context) > 0);
}

/// With so little memory that a join fails, it gives the same rows when it may use files.
#[test]
fn joins_in_files_give_the_same_rows() {
    let mut failed = 0;
    let mut spilled = MODES.map(|mode| (mode, 0));
    for seed in 0..nodedb_testing::by_level(100, 500) {
        let mut case = Numbers(seed).case(&[60, 150]);
        case.sizes.rows = case.sizes.rows.clamp(2, 20);
        let mut wanted = wanted(&case);
        wanted.sort();
        for bits in 11.. {
            if case.run(&Means::memory(1 << bits)).is_ok() {
                break;
            }
            let means = Means::new(1 << bits, Some(1 << 30));
            let mut got = got(case.run(&means));
            got.sort();
            if got == [SqlState::OutOfMemory.code()] {
                failed += 1;
                continue;
            }
            assert_eq!(got, wanted, "seed {seed}, 2^{bits} bytes: {:?}", case.spec);
            if means.written_bytes() > 0 {
                let known = spilled.iter_mut().find(|(mode, _)| *mode == case.spec.mode);
                known.expect("a mode").1 += 1;
            }
            if wanted == [SqlState::CardinalityViolation.code()] {
                break;
            }
        }
    }
    let least = nodedb_testing::by_level(0, 10);
    assert!(
        spilled.iter().all(|(_, count)| *count > least),
        "{spilled:?} used files, {failed} failed"
    );
}
