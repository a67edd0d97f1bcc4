//! The operator of a graph algorithm: reads its inputs into memory, runs the algorithm, and returns its rows.
//!
//! The inputs are ordinary plans (see [`Call`]), so they see the statement's snapshot and its row policies. An edge is
//! kept only if both of its keys are among the vertices that were read. Nothing is kept between statements.

mod dictionary;

use std::sync::Arc;

use arrow::array::types::Float64Type;
use arrow::array::{
    Array, ArrayRef, AsArray, Float64Array, Int64Array, RecordBatch, StringArray, UInt32Array,
};
use arrow::compute::{concat, concat_batches};
use arrow::datatypes::SchemaRef;
use datafusion_common::Result;
use datafusion_common::utils::memory::get_record_batch_memory_size;
use datafusion_execution::TaskContext;
use datafusion_execution::memory_pool::{MemoryConsumer, MemoryReservation};
use futures::{StreamExt, TryStreamExt, stream};
use nodedb_expr::algorithm::{Answer, Call, Chunk, Column, Edges, NO_VERTEX, Options, Vertex};
use nodedb_expr::batch::{batch_of, single};
use nodedb_types::{Failure, SqlState, budget};

use super::copy::take;
use super::error::wrap;
use super::operator::{Input, operator};
use dictionary::{Dictionary, internal};

/// Rows of the result in one batch.
const BATCH_ROWS: usize = 4096;

pub(super) fn algorithm(call: Arc<Call>, inputs: Vec<Input>, schema: SchemaRef) -> Input {
    let shown = schema.clone();
    operator("Algorithm", inputs, schema, move |inputs, context| {
        let reader = Reader {
            call: call.clone(),
            inputs: inputs.to_vec(),
            memory: MemoryConsumer::new("Algorithm").register(context.memory_pool()),
            context,
        };
        let batches = |mut output: Output| {
            stream::iter(std::iter::from_fn(move || output.next_batch().transpose())).map_err(wrap)
        };
        let output = stream::once(reader.run(shown.clone()));
        Ok(output.map_ok(batches).try_flatten().boxed())
    })
}

struct Reader {
    call: Arc<Call>,
    inputs: Vec<Input>,
    context: Arc<TaskContext>,
    /// What is held between the scopes of `budget`.
    memory: MemoryReservation,
}

fn scoped<T>(work: impl FnOnce() -> nodedb_types::Result<T>) -> Result<T> {
    budget::scope(work).map_err(wrap)
}

impl Reader {
    async fn run(self, schema: SchemaRef) -> Result<Output> {
        let (call, mut options) = (&self.call, self.options().await?);
        let (tables, starts) = self.vertices().await?;
        if let Some(table) = call.source_table {
            let keys = self.whole(1).await?;
            let mut sources = scoped(|| tables[table].find(keys.column(0)))?;
            sources.retain(|source| *source != NO_VERTEX);
            sources.sort_unstable();
            sources.dedup();
            options.sources = Some(sources);
        }
        let edges = Edges {
            vertices: tables.iter().map(|table| table.keys.len()).sum(),
            is_weighted: call.is_weighted,
            chunks: self.edges(&tables).await?,
        };
        let (answer, keys) = scoped(move || {
            let answer = (call.algorithm.run)(&edges, &options)?;
            let keys: Vec<&dyn Array> = tables.iter().map(|table| &*table.keys).collect();
            Ok((answer, concat(&keys).map_err(internal)?))
        })?;
        let cells: usize = answer.columns.iter().map(Column::rows).sum();
        self.memory
            .try_resize(keys.get_array_memory_size() + cells * size_of::<f64>())?;
        Ok(Output {
            call: self.call,
            schema,
            answer,
            keys,
            starts,
            next: 0,
            _memory: self.memory,
        })
    }

    /// All rows of an input. The caller charges what it keeps of them.
    async fn whole(&self, input: usize) -> Result<RecordBatch> {
        let (input, memory) = (&self.inputs[input], self.memory.new_empty());
        let (mut rows, mut batches) = (input.execute(0, self.context.clone())?, Vec::new());
        while let Some(batch) = rows.try_next().await? {
            // Once for the batch, and once for its copy.
            memory.try_grow(2 * get_record_batch_memory_size(&batch))?;
            batches.push(batch);
        }
        let schema = batches.first().map_or(input.schema(), RecordBatch::schema);
        Ok(concat_batches(&schema, &batches)?)
    }

    async fn options(&self) -> Result<Options> {
        let (row, mut options) = (self.whole(0).await?, Options::default());
        for (name, values) in self.call.options.iter().zip(row.columns()) {
            if let Some(data_type) = Options::type_of(name) {
                let value = single(values, &data_type).map_err(wrap)?;
                options.set(name, &value).map_err(wrap)?;
            }
        }
        Ok(options)
    }

    /// The vertices of each table, and the number of its first one.
    async fn vertices(&self) -> Result<(Vec<Dictionary>, Vec<Vertex>)> {
        let (mut tables, mut starts, mut count) = (Vec::new(), Vec::new(), 0);
        for table in 0..self.call.tables.len() {
            let rows = self.whole(Call::FIRST_TABLE + table).await?;
            if count + rows.num_rows() >= NO_VERTEX as usize {
                let message = "the graph has too many vertices";
                return Err(wrap(Failure::new(SqlState::OutOfMemory, message)));
            }
            let (first, key_type) = (count as Vertex, self.call.key_type);
            let table = scoped(|| Dictionary::new(rows.column(0), key_type, first))?;
            self.memory.try_grow(table.bytes())?;
            count += table.keys.len();
            starts.push(first);
            tables.push(table);
        }
        Ok((tables, starts))
    }

    async fn edges(&self, tables: &[Dictionary]) -> Result<Vec<Chunk>> {
        let (inputs, mut chunks) = (&self.inputs[Call::FIRST_TABLE + tables.len()..], Vec::new());
        for (input, ends) in inputs.iter().zip(&self.call.ends) {
            let mut rows = input.execute(0, self.context.clone())?;
            while let Some(batch) = rows.try_next().await? {
                let chunk = scoped(|| chunk_of(&batch, ends.map(|end| &tables[end])))?;
                let bytes = size_of_val(&chunk.ends[..]) + size_of_val(&chunk.weights[..]);
                self.memory.try_grow(bytes + size_of::<Chunk>())?;
                chunks.push(chunk);
            }
        }
        Ok(chunks)
    }
}

/// With this limit, sums of weights and the products of two sums are finite.
const WEIGHT_MAX: f64 = 1e100;

/// The edges of a batch whose vertices exist. Fails with 22023 or 22003 if one of them has an invalid weight.
fn chunk_of(batch: &RecordBatch, tables: [&Dictionary; 2]) -> nodedb_types::Result<Chunk> {
    let sources = tables[0].find(batch.column(0))?;
    let destinations = tables[1].find(batch.column(1))?;
    let all = sources.iter().zip(&destinations).map(|(a, b)| [*a, *b]);
    let exists = |[from, to]: &[Vertex; 2]| *from != NO_VERTEX && *to != NO_VERTEX;
    let mut chunk = Chunk::default();
    chunk.ends.reserve_exact(batch.num_rows());
    chunk.ends.extend(all.clone().filter(exists));
    chunk.ends.shrink_to_fit();
    if let Some(weights) = batch.columns().get(2) {
        chunk.weights.reserve_exact(chunk.ends.len());
        let weights = all.zip(weights.as_primitive::<Float64Type>());
        for (_, weight) in weights.filter(|(ends, _)| exists(ends)) {
            let Some(weight) = weight.filter(|weight| (0.0..f64::INFINITY).contains(weight)) else {
                let message = "the weight of an edge is null, negative or not finite";
                return Err(Failure::new(SqlState::InvalidParameterValue, message));
            };
            if weight > WEIGHT_MAX {
                let message = format!("the weight of an edge must not exceed {WEIGHT_MAX:e}");
                return Err(Failure::new(SqlState::NumericOutOfRange, message));
            }
            chunk.weights.push(weight.abs());
        }
    }
    Ok(chunk)
}

/// The result, which is returned a batch at a time.
struct Output {
    call: Arc<Call>,
    schema: SchemaRef,
    answer: Answer,
    /// The key of each vertex.
    keys: ArrayRef,
    /// The first vertex of each table.
    starts: Vec<Vertex>,
    /// The first row of the next batch.
    next: usize,
    _memory: MemoryReservation,
}

impl Output {
    fn next_batch(&mut self) -> nodedb_types::Result<Option<RecordBatch>> {
        let rows = self.next..self.answer.columns[0].rows().min(self.next + BATCH_ROWS);
        if rows.is_empty() {
            return Ok(None);
        }
        self.next = rows.end;
        let (mut arrays, mut tables) = (Vec::<ArrayRef>::new(), Vec::<ArrayRef>::new());
        for column in &self.answer.columns {
            arrays.push(match column {
                Column::Integers(all) => Arc::new(Int64Array::from(all[rows.clone()].to_vec())),
                Column::Floats(all) => Arc::new(Float64Array::from(all[rows.clone()].to_vec())),
                Column::Vertices(all) => {
                    let vertices = all[rows.clone()].iter();
                    let vertices = vertices.map(|at| (*at != NO_VERTEX).then_some(*at));
                    if self.starts.len() > 1 {
                        let names = vertices.clone().map(|at| Some(self.table_of(at?)));
                        tables.push(Arc::new(names.collect::<StringArray>()));
                    }
                    take(&self.keys, &vertices.collect::<UInt32Array>()).map_err(internal)?
                }
            });
        }
        arrays.extend(tables);
        batch_of(self.schema.clone(), arrays, rows.len()).map(Some)
    }

    fn table_of(&self, vertex: Vertex) -> &str {
        &self.call.tables[self.starts.partition_point(|start| *start <= vertex) - 1]
    }
}
