//! The window functions that cluster geometries. They read their whole partition before the first result.

use datafusion_common::Result;
use nodedb_expr::spatial::cluster::Clustering;
use nodedb_types::arrow_map::value_at;
use nodedb_types::{Value, budget};

use super::function::{Function, Needs, Work};
use super::output::Outcome;
use super::program::Argument;
use super::store::Partition;
use crate::run::error::wrap;

pub(super) struct Clusters {
    how: Clustering,
    arguments: Vec<Argument>,
    /// The results for the current partition. Empty until its first row is asked for.
    numbers: Vec<Option<i32>>,
}

impl Clusters {
    pub(super) fn new(how: Clustering, arguments: Vec<Argument>) -> Clusters {
        let numbers = Vec::new();
        Clusters {
            how,
            arguments,
            numbers,
        }
    }

    fn compute(&self, partition: &Partition) -> nodedb_types::Result<Vec<Option<i32>>> {
        let mut near = 0;
        let mut read = |at: usize, row: usize| match &self.arguments[at] {
            Argument::Constant(value) => Ok(value.clone()),
            Argument::Column(column) => {
                let location = partition.rows.location(row, &mut near);
                let column = &partition.rows.block(location.block).columns[*column];
                value_at(column, location.at, &self.how.arguments()[at])
            }
        };
        let options = (1..self.arguments.len()).map(|at| read(at, partition.start));
        let options = options.collect::<nodedb_types::Result<Vec<Value>>>()?;
        let geometries = budget::ticking(partition.start..partition.end).map(|row| read(0, row));
        self.how.of(
            &geometries.collect::<nodedb_types::Result<Vec<Value>>>()?,
            &options,
        )
    }
}

impl Function for Clusters {
    fn needs(&self) -> Needs {
        Needs::PARTITION
    }

    fn begin(&mut self, _: &Partition) -> Result<()> {
        self.numbers.clear();
        Ok(())
    }

    fn row(&mut self, partition: &Partition, row: usize, _: &mut Work) -> Result<Option<Outcome>> {
        if self.numbers.is_empty() {
            self.numbers = budget::scope(|| self.compute(partition)).map_err(wrap)?;
        }
        let number = self.numbers[row - partition.start];
        Ok(Some(Outcome::Value(
            number.map_or(Value::Null, Value::Int4),
        )))
    }

    fn held(&self) -> usize {
        self.numbers.capacity() * size_of::<Option<i32>>()
    }
}
