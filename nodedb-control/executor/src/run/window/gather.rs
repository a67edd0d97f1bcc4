//! The internal window functions that turn a partition into one array, and one array into the results of a partition.
//! Between them, one call of a user-defined aggregate computes all results. See [`nodedb_expr::expr::folding`].

use arrow::array::{Array, AsArray};
use datafusion_common::Result;
use nodedb_expr::type_name::array_type;
use nodedb_types::arrow_map::value_at;
use nodedb_types::{DataType, Failure, Value, budget};

use super::accumulator::{Accumulator, array};
use super::function::{Function, Needs, Work};
use super::output::Outcome;
use super::program::{Argument, Call};
use super::store::Partition;
use super::values::Collecting;
use crate::run::collect::Collected;
use crate::run::error::wrap;

fn malformed<T>() -> Result<T> {
    Err(wrap(Failure::internal(
        "a running aggregate has wrong arguments",
    )))
}

/// Implements [`nodedb_expr::rel::WindowKind::Gather`].
pub(super) struct Gather {
    collecting: Collecting,
    filter: Option<usize>,
    collected: Collected,
    /// The first row that is not collected yet.
    next: usize,
    near: usize,
}

impl Gather {
    pub(super) fn new(call: &Call) -> Result<Gather> {
        let ([Argument::Column(column)], Some(aggregate)) = (&call.arguments[..], &call.aggregate)
        else {
            return malformed();
        };
        let collecting = Collecting::new(vec![*column], aggregate);
        Ok(Gather {
            collected: collecting.empty(),
            collecting,
            filter: call.filter,
            next: 0,
            near: 0,
        })
    }
}

impl Function for Gather {
    fn needs(&self) -> Needs {
        Needs::PARTITION
    }

    fn begin(&mut self, partition: &Partition) -> Result<()> {
        self.next = partition.start;
        Ok(())
    }

    fn row(
        &mut self,
        partition: &Partition,
        row: usize,
        work: &mut Work,
    ) -> Result<Option<Outcome>> {
        if row > partition.start {
            return Ok(Some(Outcome::Value(Value::Null)));
        }
        while self.next < partition.end {
            if !work.take(Collecting::WORK) {
                return Ok(None);
            }
            let location = partition.rows.location(self.next, &mut self.near);
            let filter = self
                .filter
                .map(|at| array(partition, location, at).as_boolean());
            if filter.is_none_or(|own| own.is_valid(location.at) && own.value(location.at)) {
                self.collecting
                    .add(&mut self.collected, partition, location)?;
            }
            self.next += 1;
        }
        let all = std::mem::replace(&mut self.collected, self.collecting.empty());
        self.collecting.result(&all).map(Some)
    }

    fn held(&self) -> usize {
        self.collected.bytes()
    }
}

/// Implements [`nodedb_expr::rel::WindowKind::Scatter`].
pub(super) struct Scatter {
    /// The position and the type of both arguments.
    arguments: [(usize, DataType); 2],
    /// The elements that are left, the current one last.
    elements: Vec<Value>,
    /// The second argument of the previous row.
    previous: Value,
    bytes: usize,
    near: usize,
}

impl Scatter {
    pub(super) fn new(call: &Call) -> Result<Scatter> {
        let [Argument::Column(all), Argument::Column(length)] = call.arguments[..] else {
            return malformed();
        };
        let arguments = [
            (all, array_type(call.returns).map_err(wrap)?),
            (length, DataType::Int8),
        ];
        Ok(Scatter {
            arguments,
            elements: Vec::new(),
            previous: Value::Null,
            bytes: 0,
            near: 0,
        })
    }

    fn argument(&mut self, at: usize, partition: &Partition, row: usize) -> Result<Value> {
        let (column, of) = self.arguments[at];
        let location = partition.rows.location(row, &mut self.near);
        value_at(array(partition, location, column), location.at, &of).map_err(wrap)
    }
}

impl Function for Scatter {
    fn needs(&self) -> Needs {
        Needs::default()
    }

    fn begin(&mut self, partition: &Partition) -> Result<()> {
        let Value::Array(all) = self.argument(0, partition, partition.start)? else {
            return malformed();
        };
        self.bytes = all.bytes().len() + all.len() * size_of::<Value>();
        self.elements = budget::scope(|| all.items()).map_err(wrap)?;
        self.elements.reverse();
        self.previous = self.argument(1, partition, partition.start)?;
        Ok(())
    }

    fn row(&mut self, partition: &Partition, row: usize, _: &mut Work) -> Result<Option<Outcome>> {
        let own = self.argument(1, partition, row)?;
        if own != self.previous {
            self.elements.pop();
            self.previous = own;
        }
        match self.elements.last() {
            Some(element) => Ok(Some(Outcome::Value(element.clone()))),
            None => malformed(),
        }
    }

    fn held(&self) -> usize {
        self.bytes
    }
}
