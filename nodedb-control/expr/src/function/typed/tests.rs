//! Compares every vectorized kernel and cast with the computation of single rows, on random and edge values.

use arrow::array::{Array, ArrayRef};
use nodedb_types::datetime::{DATE_MAX, DATE_MIN, Interval, TIMESTAMP_MAX, TIMESTAMP_MIN};
use nodedb_types::numeric::Numeric;
use nodedb_types::{DataType, Result, Value, text};

use crate::batch::{Evaluated, array_of};
use crate::function::compare::with_one_nan;
use crate::function::{Argument, Function, Kernel, Returns, all, arithmetic, cast, extreme};

const TEXT: DataType = DataType::Text(None);
const NUMERICS: [DataType; 3] = [
    DataType::Numeric(None),
    DataType::Numeric(Some((12, 2))),
    DataType::Numeric(Some((38, 10))),
];
const OTHER_TYPES: [DataType; 11] = [
    DataType::Int2,
    DataType::Int4,
    DataType::Int8,
    DataType::Float4,
    DataType::Float8,
    DataType::Date,
    DataType::Timestamp,
    DataType::TimestampTz,
    DataType::Interval,
    DataType::Jsonb,
    TEXT,
];

/// Plain texts, numbers, units, zones and templates, with `|` between them.
const TEXTS: &str = "|a|b|ab|a,b,,c|,| x |Hello World|hällo wörld|İß😀|%a_|(|\\|12|+7| -3 |2147483648|1.50|1e400|NaN|\
    year|Mons|day|hour|second|ms|week|epoch|dow|julian|century|timezone|\
    UTC|Europe/Berlin|America/St_Johns|Asia/Kolkata|YYYY-MM-DD HH24:MI TZ|FMDay DDth";
const NUMBERS: &str = "0 1 -1 0.5 -2.50 9.995 2147483647.5 9999999999.99 1e-30 99999999999999999999999999999999999999 \
    1e45 1e400 NaN Infinity -Infinity";
const DOCUMENTS: [&str; 8] = [
    r#"{"a": 1.50, "b": "x", "ab": null}"#,
    r#"{"a": {"b": true}, "b": "line\n\"two\""}"#,
    r#"{"x": {"a": 1}}"#,
    r#"[1, "a", null, [2]]"#,
    "[]",
    r#""a""#,
    "12",
    "null",
];

/// Rows of a batch. A fast path needs several.
const ROWS: usize = 6;
/// Batches with a result other than NULL that each kernel must compute, and the most that are offered to it.
const BATCHES: u32 = 96;
const ATTEMPTS_MAX: usize = 200_000;

/// A linear congruential generator with Knuth's constants.
struct Random(u64);

impl Random {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005);
        self.0 = self.0.wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % bound
    }

    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())]
    }

    /// One of `edges`, a small number, or a multiple of `step`.
    fn number(&mut self, edges: &[i64], step: i64) -> i64 {
        match self.below(3) {
            0 => self.pick(edges),
            1 => self.below(16) as i64 - 3,
            _ => (self.below(4000) as i64 - 2000) * step,
        }
    }

    fn float(&mut self) -> f64 {
        let edges = [0.0, -0.0, 0.5, 2.5, 1e-320, f64::MAX, 2_147_483_647.5];
        match self.below(6) {
            0 => self.pick(&edges),
            1 => self.pick(&[f64::NAN, f64::INFINITY, f64::NEG_INFINITY]),
            _ => self.number(&[1, -1], 1) as f64 / self.pick(&[1.0, 7.0, 2000.0]),
        }
    }

    /// A value that an array of the type holds, or NULL.
    fn value(&mut self, of: DataType) -> Value {
        let (least, largest) = (i64::from(i32::MIN), i64::from(i32::MAX));
        let times = [i64::MIN, i64::MAX, TIMESTAMP_MIN, TIMESTAMP_MAX];
        match of {
            _ if self.below(8) == 0 => Value::Null,
            DataType::Int2 => Value::Int2(self.number(&[-32_768, 32_767], 1) as i16),
            DataType::Int4 => Value::Int4(self.number(&[least, largest], 1) as i32),
            DataType::Int8 => Value::Int8(self.number(&[i64::MIN, i64::MAX], 3_000_001)),
            DataType::Float4 => Value::Float4(self.float() as f32),
            DataType::Float8 => Value::Float8(self.float()),
            DataType::Date => {
                let edges = [least, largest, DATE_MIN.into(), DATE_MAX.into()];
                Value::Date(self.number(&edges, 401) as i32)
            }
            DataType::Timestamp => Value::Timestamp(self.number(&times, 1_234_567_890_123)),
            DataType::TimestampTz => Value::TimestampTz(self.number(&times, 1_234_567_890_123)),
            DataType::Interval => Value::Interval(Interval {
                months: self.number(&[0, 0, 0, largest], 0) as i32,
                days: self.number(&[0, 0, 0, largest], 1) as i32,
                micros: self.number(&[0, i64::MAX / 1000], 77_000_001),
            }),
            DataType::Jsonb => text::parse(self.pick(&DOCUMENTS), &of).unwrap(),
            DataType::Numeric(_) => {
                let edge = self.pick(&Vec::from_iter(NUMBERS.split_whitespace()));
                let number = match self.below(2) {
                    0 => Numeric::parse(edge),
                    _ => Numeric::new(self.number(&[0], 37).into(), self.pick(&[0, 1, 3])),
                };
                let number = Value::Numeric(number.unwrap());
                number.coerce(&of).unwrap_or(Value::Null)
            }
            _ => Value::from(self.pick(&Vec::from_iter(TEXTS.split('|')))),
        }
    }
}

/// A kernel with its types, in both forms.
struct Subject<'a> {
    name: &'a str,
    types: Vec<DataType>,
    returns: DataType,
    of_row: &'a dyn Fn(&[Value]) -> Result<Value>,
    /// Returns `None` if it leaves the batch to the row kernel.
    of_batch: &'a dyn Fn(&[Evaluated]) -> Option<Result<ArrayRef>>,
}

impl Subject<'_> {
    /// Compares both forms on one random batch. Returns whether the vectorized form has computed a value.
    fn compare(&self, random: &mut Random) -> bool {
        let column = random.below(self.types.len());
        let is_constant = |at: usize| at != column && random.below(3) > 0;
        let is_constant = Vec::from_iter((0..self.types.len()).map(is_constant));
        let constants = Vec::from_iter(self.types.iter().map(|of| random.value(*of)));
        // Most batches have no row that fails, because such a row hides all results.
        let (may_fail, mut rows) = (random.below(4) == 0, Vec::new());
        if !may_fail && (self.of_row)(&constants).is_err() {
            return false;
        }
        for _ in 0..3 * ROWS {
            let mut row = constants.clone();
            for at in (0..row.len()).filter(|at| !is_constant[*at]) {
                row[at] = random.value(self.types[at]);
            }
            if rows.len() < ROWS && (may_fail || (self.of_row)(&row).is_ok()) {
                rows.push(row);
            }
        }
        if rows.len() < ROWS {
            return false;
        }
        let argument = |at: usize| {
            // A slice has an offset into its buffers.
            let values = rows[..1].iter().chain(&rows).map(|row| &row[at]);
            let array = array_of(&self.types[at], values).unwrap();
            Evaluated {
                array: array.slice(1, if is_constant[at] { 1 } else { ROWS }),
                scalar: is_constant[at],
            }
        };
        let arguments = Vec::from_iter((0..self.types.len()).map(argument));
        let Some(computed) = (self.of_batch)(&arguments) else {
            return false;
        };
        let expected: Result<Vec<Value>> = rows.iter().map(|row| (self.of_row)(row)).collect();
        let expected = expected.and_then(|values| array_of(&self.returns, &values));
        let has_value = computed.as_ref().is_ok_and(|own| own.null_count() < ROWS);
        let data = |result: Result<ArrayRef>| result.map(|array| array.to_data());
        let (name, types) = (self.name, &self.types);
        assert_eq!(
            data(computed),
            data(expected),
            "{name} {types:?} of {rows:?}"
        );
        has_value
    }

    fn check(&self) {
        let (mut random, mut left) = (Random(75), nodedb_testing::cases(BATCHES));
        for _ in 0..ATTEMPTS_MAX {
            left -= u32::from(self.compare(&mut random));
            if left == 0 {
                return;
            }
        }
        panic!("{} {:?} is rarely vectorized", self.name, self.types);
    }
}

/// The lists of argument types with which a function is tested. Functions of shapes have tests of their own.
fn signatures(function: &Function) -> Vec<Vec<DataType>> {
    let mut lists: Vec<Vec<DataType>> = vec![Vec::new()];
    for argument in function.arguments {
        let choices = match *argument {
            Argument::Is(DataType::Numeric(_)) => NUMERICS.to_vec(),
            Argument::Is(of) if OTHER_TYPES.contains(&of) => vec![of],
            Argument::Is(DataType::Geometry(_) | DataType::Geography(_)) => return Vec::new(),
            Argument::Any => vec![TEXT],
            Argument::Same => {
                use DataType::{Date, Float8, Int4, Int8, TimestampTz};
                [&NUMERICS[..], &[Int4, Int8, Float8, Date, TimestampTz]].concat()
            }
            other => panic!("{} needs values of {other:?}", function.name),
        };
        let longer = lists.iter().flat_map(|list| {
            let with = move |of: &DataType| [&list[..], &[*of]].concat();
            choices.iter().map(with)
        });
        lists = longer.collect();
    }
    for list in lists.iter_mut().filter(|_| function.variadic) {
        let last = list[list.len() - 1];
        list.extend([last; 2]);
    }
    lists
}

fn of_row(
    function: &Function,
    values: &[Value],
    types: &[DataType],
    returns: &DataType,
) -> Result<Value> {
    match function.kernel {
        _ if function.strict && values.iter().any(Value::is_null) => Ok(Value::Null),
        Kernel::Row(kernel) => kernel(values),
        Kernel::Array(kernel) => {
            let single = |(value, of): (&Value, &DataType)| {
                Evaluated::per_row(array_of(of, [value]).unwrap())
            };
            let arguments = Vec::from_iter(values.iter().zip(types).map(single));
            Evaluated::per_row(kernel(&arguments, 1, returns)?).value(0, returns)
        }
        _ => panic!("{} has no row kernel", function.name),
    }
}

#[test]
fn vectorized_functions_agree_with_single_rows() {
    let is_of_arrays = |function: &&Function| matches!(function.kernel, Kernel::Array(_));
    let functions = all().chain([&extreme::GREATEST, &extreme::LEAST]);
    let functions = functions.filter(|function| function.fast_path.is_some());
    for function in functions.chain(arithmetic::FUNCTIONS.iter().filter(is_of_arrays)) {
        for types in signatures(function) {
            let returns = match function.returns {
                Returns::Is(of) => of,
                Returns::Same => types[0],
                Returns::Of(of) => of(&types),
            };
            let subject = Subject {
                name: function.name,
                types: types.clone(),
                returns,
                of_row: &|values| of_row(function, values, &types, &returns),
                of_batch: &|arguments| match function.kernel {
                    Kernel::Array(kernel) => {
                        Some(kernel(arguments, ROWS, &returns).map(with_one_nan))
                    }
                    _ => function.fast_path?(arguments, &returns).map(Ok),
                },
            };
            subject.check();
        }
    }
}

#[test]
fn vectorized_casts_agree_with_single_values() {
    let types = [&OTHER_TYPES[..], &NUMERICS[..]].concat();
    for from in &types {
        for to in &types {
            let Some(fast) = cast::fast_path(*from, *to) else {
                continue;
            };
            for explicit in [false, true] {
                let subject = Subject {
                    name: &to.plain_name(),
                    types: vec![*from],
                    returns: *to,
                    of_row: &|values| cast::cast(values[0].clone(), to, explicit),
                    of_batch: &|arguments| fast(&arguments[0], to).map(Ok),
                };
                subject.check();
            }
        }
    }
}
