//! Every function and frame against results that are computed row by row from the definitions.

use std::cmp::Ordering;

use nodedb_expr::expr::Expr;
use nodedb_expr::function::compare::order;
use nodedb_expr::rel::{
    AggregateKind, Exclude, Frame, FrameBound, FrameUnits, SortKey, WindowCall, WindowKind,
};
use nodedb_types::numeric::Numeric;
use nodedb_types::{DataType, Value};

use super::{Row, ascending, batch, call, column, constant, means, relation, run_in_blocks};

/// A small generator of numbers.
struct Random(u64);

impl Random {
    fn below(&mut self, limit: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 11) as usize % limit
    }

    fn chance(&mut self, of: usize) -> bool {
        self.below(of) == 0
    }
}

const PARTITION: usize = 0;
const ORDER: usize = 1;
const NUMBER: usize = 2;
const TEXT: usize = 3;
const COUNT: usize = 4;
const TRUTH: usize = 5;

fn types(order: DataType) -> [DataType; 6] {
    [
        DataType::Int4,
        order,
        DataType::Numeric(None),
        DataType::Text(None),
        DataType::Int4,
        DataType::Bool,
    ]
}

fn order_value(data_type: DataType, n: i64) -> Value {
    match data_type {
        DataType::Int2 => Value::Int2(n as i16),
        DataType::Int4 => Value::Int4(n as i32),
        DataType::Int8 => Value::Int8(n),
        DataType::Float4 => Value::Float4(n as f32),
        DataType::Float8 => Value::Float8(n as f64),
        DataType::Numeric(_) => Value::Numeric(Numeric::from_i64(n)),
        other => panic!("no order by {other:?}"),
    }
}

fn whole(value: &Value) -> Option<i64> {
    match value {
        Value::Null => None,
        Value::Int2(n) => Some(i64::from(*n)),
        Value::Int4(n) => Some(i64::from(*n)),
        Value::Int8(n) => Some(*n),
        Value::Float4(n) => Some(*n as i64),
        Value::Float8(n) => Some(*n as i64),
        Value::Numeric(n) => Some(n.round_to_integer() as i64),
        other => panic!("no number: {other:?}"),
    }
}

fn random_rows(random: &mut Random, order: DataType) -> Vec<Row> {
    let partitions = 1 + random.below(4);
    let values = 1 + random.below(12);
    let or_null =
        |random: &mut Random, value: Value| if random.chance(8) { Value::Null } else { value };
    (0..random.below(60))
        .map(|_| {
            let partition = Value::Int4(random.below(partitions) as i32);
            let key = order_value(order, random.below(values) as i64);
            let number = Numeric::new(random.below(500) as i128 - 200, random.below(3) as u8);
            let number = Value::Numeric(number.expect("a number"));
            let text = Value::Text(["a", "b", "cc", "é"][random.below(4)].to_owned());
            let count = Value::Int4(random.below(4) as i32 + 1);
            let truth = Value::Bool(random.chance(2));
            let values = [partition, key, number, text, count, truth];
            values.map(|value| or_null(random, value)).into()
        })
        .collect()
}

fn random_bound(random: &mut Random, offset: DataType, starts: bool) -> FrameBound {
    let distance = order_value(offset, random.below(5) as i64);
    let distance = Some(constant(distance, offset));
    match (random.below(4), starts) {
        (0, true) => FrameBound::Preceding(None),
        (0, false) => FrameBound::Following(None),
        (1, _) => FrameBound::CurrentRow,
        (2, _) => FrameBound::Preceding(distance),
        _ => FrameBound::Following(distance),
    }
}

fn random_frame(random: &mut Random, order: DataType) -> Option<Frame> {
    if random.chance(6) {
        return None;
    }
    let units = [FrameUnits::Rows, FrameUnits::Range, FrameUnits::Groups][random.below(3)];
    let offset = match (units, order) {
        (FrameUnits::Range, DataType::Float4 | DataType::Float8) => DataType::Float8,
        (FrameUnits::Range, DataType::Numeric(_)) => order,
        _ => DataType::Int8,
    };
    let excludes = [
        Exclude::NoOthers,
        Exclude::CurrentRow,
        Exclude::Group,
        Exclude::Ties,
    ];
    Some(Frame {
        units,
        start: random_bound(random, offset, true),
        end: random_bound(random, offset, false),
        exclude: excludes[random.below(4)],
    })
}

fn random_call(random: &mut Random) -> WindowCall {
    let number = column(NUMBER, DataType::Numeric(None));
    let text = column(TEXT, DataType::Text(None));
    let count = column(COUNT, DataType::Int4);
    let separator = constant(Value::Text(",".to_owned()), DataType::Text(None));
    let other = constant(Value::Text("-".to_owned()), DataType::Text(None));
    let (int, text_type) = (DataType::Int8, DataType::Text(None));
    let mut made = match random.below(16) {
        0 => call(WindowKind::RowNumber, vec![], int),
        1 => call(WindowKind::Rank, vec![], int),
        2 => call(WindowKind::DenseRank, vec![], int),
        3 => call(WindowKind::PercentRank, vec![], DataType::Float8),
        4 => call(WindowKind::CumeDist, vec![], DataType::Float8),
        5 => call(WindowKind::Ntile, vec![count], DataType::Int4),
        6 => call(WindowKind::Lag, vec![text, count, other], text_type),
        7 => call(WindowKind::Lead, vec![text, count], text_type),
        8 => call(WindowKind::FirstValue, vec![text], text_type),
        9 => call(WindowKind::LastValue, vec![text], text_type),
        10 => call(WindowKind::NthValue, vec![text, count], text_type),
        kind => {
            let (kind, arguments, returns) = match kind {
                11 => (AggregateKind::CountStar, vec![], int),
                12 => (AggregateKind::Sum, vec![number], DataType::Numeric(None)),
                13 => (AggregateKind::Max, vec![text], text_type),
                14 => (AggregateKind::StringAgg, vec![text, separator], text_type),
                _ => (AggregateKind::Min, vec![number], DataType::Numeric(None)),
            };
            let mut made = call(WindowKind::Aggregate(kind), arguments, returns);
            if random.chance(4) {
                made.filter = Some(column(TRUTH, DataType::Bool));
            }
            made
        }
    };
    if random.chance(10) {
        made.frame = None;
    }
    made
}

/// The rows of one partition, in the order in which the operator gave them.
struct Part<'a> {
    rows: &'a [Row],
    key: Option<&'a SortKey>,
}

impl Part<'_> {
    fn key(&self, row: usize) -> &Value {
        match self.key {
            Some(_) => &self.rows[row][ORDER],
            None => &Value::Null,
        }
    }

    fn group(&self, row: usize) -> i64 {
        let is_new = |at: &usize| !is_same(self.key(*at), self.key(at - 1));
        (1..=row).filter(is_new).count() as i64
    }

    /// Whether a row is not beyond a bound of another row's frame.
    fn is_within(
        &self,
        row: usize,
        of: usize,
        bound: &FrameBound,
        units: FrameUnits,
        side: i64,
    ) -> bool {
        let (offset, sign) = match bound {
            FrameBound::Preceding(None) | FrameBound::Following(None) => return true,
            FrameBound::CurrentRow => (None, 0),
            FrameBound::Preceding(Some(e)) => (e.constant().and_then(whole), -1),
            FrameBound::Following(Some(e)) => (e.constant().and_then(whole), 1),
        };
        let distance = sign * offset.unwrap_or(0);
        let (this, limit) = match units {
            FrameUnits::Rows => (row as i64, of as i64 + distance),
            FrameUnits::Groups => (self.group(row), self.group(of) + distance),
            FrameUnits::Range => match (whole(self.key(row)), whole(self.key(of))) {
                (Some(this), Some(own)) if offset.is_some() => {
                    let direction = if self.key.is_some_and(|key| key.descending) {
                        -1
                    } else {
                        1
                    };
                    (direction * this, direction * own + distance)
                }
                _ => (self.group(row), self.group(of)),
            },
        };
        side * this <= side * limit
    }

    fn frame(&self, of: usize, frame: Option<&Frame>) -> Vec<usize> {
        let running = Frame {
            units: FrameUnits::Range,
            start: FrameBound::Preceding(None),
            end: FrameBound::CurrentRow,
            exclude: Exclude::NoOthers,
        };
        let frame = frame.unwrap_or(&running);
        let is_in = |row: &usize| {
            let is_peer = self.group(*row) == self.group(of);
            let is_excluded = match frame.exclude {
                Exclude::NoOthers => false,
                Exclude::CurrentRow => *row == of,
                Exclude::Group => is_peer,
                Exclude::Ties => is_peer && *row != of,
            };
            !is_excluded
                && self.is_within(*row, of, &frame.start, frame.units, -1)
                && self.is_within(*row, of, &frame.end, frame.units, 1)
        };
        (0..self.rows.len()).filter(is_in).collect()
    }

    fn result(&self, row: usize, call: &WindowCall) -> Value {
        let rows = self.rows.len();
        let at = |e: &Expr, row: usize| match e {
            Expr::Column { id, .. } => self.rows[row][id.0 as usize].clone(),
            other => other.constant().expect("a constant").clone(),
        };
        let argument = |n: usize, row: usize| call.arguments.get(n).map(|e| at(e, row));
        let value = |row: Option<usize>| row.and_then(|row| argument(0, row));
        let value = |row: Option<usize>| value(row).unwrap_or(Value::Null);
        let peers = (0..rows).filter(|other| self.group(*other) == self.group(row));
        let first = peers.clone().next().expect("itself");
        let frame = self.frame(row, call.frame.as_ref());
        match call.kind {
            WindowKind::Cluster(_)
            | WindowKind::MarginalRelevance
            | WindowKind::Gather
            | WindowKind::Scatter => {
                unreachable!("the tests do not generate it")
            }
            WindowKind::RowNumber => Value::Int8(row as i64 + 1),
            WindowKind::Rank => Value::Int8(first as i64 + 1),
            WindowKind::DenseRank => Value::Int8(self.group(row) + 1),
            WindowKind::PercentRank if rows == 1 => Value::Float8(0.0),
            WindowKind::PercentRank => Value::Float8(first as f64 / (rows - 1) as f64),
            WindowKind::CumeDist => Value::Float8((first + peers.count()) as f64 / rows as f64),
            WindowKind::Ntile => {
                // Counted from the first row that says how many.
                let said = (0..=row).find(|row| !self.rows[*row][COUNT].is_null());
                let Some(said) = said else {
                    return Value::Null;
                };
                let tiles = whole(&self.rows[said][COUNT]).expect("a number") as usize;
                let mut sizes =
                    (0..tiles).map(|tile| rows / tiles + usize::from(tile < rows % tiles));
                let mut before = 0;
                let tile = sizes.position(|size| {
                    before += size;
                    row - said < before
                });
                Value::Int4(tile.expect("a tile") as i32 + 1)
            }
            WindowKind::Lag | WindowKind::Lead => {
                let Some(distance) = argument(1, row).as_ref().and_then(whole) else {
                    return Value::Null;
                };
                let sign = if call.kind == WindowKind::Lag { -1 } else { 1 };
                let found = row as i64 + sign * distance;
                match usize::try_from(found).ok().filter(|found| *found < rows) {
                    Some(found) => value(Some(found)),
                    None => argument(2, row).unwrap_or(Value::Null),
                }
            }
            WindowKind::Running | WindowKind::Fusion | WindowKind::Facet => {
                unreachable!("no plan has one")
            }
            WindowKind::FirstValue => value(frame.first().copied()),
            WindowKind::LastValue => value(frame.last().copied()),
            WindowKind::NthValue => match argument(1, row).as_ref().and_then(whole) {
                Some(n) => value(frame.get(n as usize - 1).copied()),
                None => Value::Null,
            },
            WindowKind::Aggregate(kind) => {
                let is_counted = |row: &usize| {
                    let truth = call.filter.as_ref().map(|_| &self.rows[*row][TRUTH]);
                    truth.is_none_or(|truth| matches!(truth, Value::Bool(true)))
                };
                let rows: Vec<usize> = frame.into_iter().filter(is_counted).collect();
                if kind == AggregateKind::CountStar {
                    return Value::Int8(rows.len() as i64);
                }
                let values = rows.into_iter().map(|row| value(Some(row)));
                let values = values.filter(|value| !value.is_null());
                values
                    .reduce(|a, b| both(kind, a, b))
                    .unwrap_or(Value::Null)
            }
        }
    }
}

fn both(kind: AggregateKind, a: Value, b: Value) -> Value {
    let order = order(&a, &b).expect("one type");
    match (kind, a, b) {
        (AggregateKind::Sum, Value::Numeric(a), Value::Numeric(b)) => {
            Value::Numeric(a.checked_add(&b).expect("in range"))
        }
        (AggregateKind::StringAgg, Value::Text(a), Value::Text(b)) => Value::Text(a + "," + &b),
        (AggregateKind::Max, a, _) if order == Ordering::Greater => a,
        (AggregateKind::Min, a, _) if order == Ordering::Less => a,
        (_, _, b) => b,
    }
}

fn is_same(a: &Value, b: &Value) -> bool {
    match (a.is_null(), b.is_null()) {
        (false, false) => order(a, b).expect("one type").is_eq(),
        (a, b) => a == b,
    }
}

#[test]
fn random_calls_give_what_their_definitions_say() {
    let orders = [
        DataType::Int2,
        DataType::Int4,
        DataType::Int8,
        DataType::Float4,
        DataType::Float8,
        DataType::Numeric(None),
    ];
    let mut random = Random(0x1234_5678_9abc_def1);
    let means = means(64 << 20);
    for case in 0..nodedb_testing::cases(3000) {
        let order = orders[random.below(orders.len())];
        let types = types(order);
        let rows = random_rows(&mut random, order);
        if rows.is_empty() {
            continue;
        }
        let mut key = ascending(ORDER, order);
        key.descending = random.chance(2);
        key.nulls_first = random.chance(2);
        let partition = if random.chance(3) {
            Vec::new()
        } else {
            vec![column(PARTITION, DataType::Int4)]
        };
        let is_ordered = !random.chance(5);
        let calls: Vec<WindowCall> = (0..1 + random.below(3))
            .map(|_| WindowCall {
                partition: partition.clone(),
                order: if is_ordered {
                    vec![key.clone()]
                } else {
                    vec![]
                },
                frame: if is_ordered {
                    random_frame(&mut random, order)
                } else {
                    None
                },
                ..random_call(&mut random)
            })
            .collect();
        let size = 1 + random.below(20);
        let batches = rows.chunks(size).map(|rows| batch(&types, rows)).collect();
        // Blocks are released before later rows have their results.
        let block = if random.chance(4) {
            8192
        } else {
            1 + random.below(8)
        };
        let given = run_in_blocks(relation(batches), &types, &calls, &means, block);
        let given = given.expect("rows");
        assert_eq!(given.len(), rows.len());
        let same_part =
            |a: &Row, b: &Row| partition.is_empty() || is_same(&a[PARTITION], &b[PARTITION]);
        for rows in given.chunk_by(same_part) {
            let part = Part {
                rows,
                key: is_ordered.then_some(&key),
            };
            for (at, row) in rows.iter().enumerate() {
                for (n, call) in calls.iter().enumerate() {
                    let expected = part.result(at, call);
                    let found = &row[types.len() + n];
                    assert_eq!(
                        format!("{found:?}"),
                        format!("{expected:?}"),
                        "case {case}, row {at} of {rows:#?}, {call:#?}"
                    );
                }
            }
        }
    }
}
