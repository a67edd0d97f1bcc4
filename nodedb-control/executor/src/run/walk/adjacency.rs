//! The part of a graph that a walk has read: vertices as dense numbers, and their edges in compressed sparse rows.
//!
//! The edges of a vertex are read once for each side. Before that the vertex is looked up in its table, unless a foreign
//! key proves it. A vertex that is missing or hidden by a policy has no edges (law S1).

use std::ops::Range;

use arrow::array::types::Float64Type;
use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, UInt32Array};
use datafusion_common::Result;
use futures::TryStreamExt;
use nodedb_bridge::budget::account::Charge;
use nodedb_types::{Failure, SqlState};

use super::key_map::KeyMap;
use super::{EdgeRead, NONE, Reader, WalkPlan, bytes_of, columns_at, hold};
use crate::run::copy::{interleave, take};
use crate::run::error::wrap;

/// Values of [`Edges::start`] before the edges are known, and while they are read.
const UNREAD: u32 = u32::MAX;
const READING: u32 = u32::MAX - 1;
/// The most vertices, and the most edges, of one walk.
const ELEMENTS_MAX: usize = 1 << 31;

#[derive(Clone, Copy)]
struct Edges {
    start: u32,
    count: u32,
}

#[derive(Clone, Copy, PartialEq)]
enum Presence {
    Unknown,
    Visible,
    Missing,
}

struct Vertex {
    edges: [Edges; 2],
    /// Where its key is in [`Keys::chunks`].
    chunk: u32,
    row: u32,
    table: u32,
    presence: Presence,
}

/// The keys of the known vertices of one table.
struct Keys {
    numbers: KeyMap,
    /// The columns of the keys that each batch has added.
    chunks: Vec<Vec<ArrayRef>>,
}

/// The data of an edge other than its target. It is stored only if the walk needs it.
#[derive(Clone, Copy, Default)]
pub(super) struct Detail {
    pub cost: f64,
    /// A number that identifies the edge. It is the same for both directions of the edge.
    identity: u32,
    /// Its place in [`Adjacency::batches`].
    batch: u32,
    row: u32,
}

/// The edges of a hop in the order in which they came.
#[derive(Default)]
struct Hop {
    ends: Vec<[u32; 2]>,
    details: Vec<Detail>,
    /// Positions of the edges whose cost is NULL, negative or NaN, with that cost.
    invalid: Vec<(usize, Option<f64>)>,
}

pub(super) struct Adjacency<'a, R> {
    plan: &'a WalkPlan,
    pub reader: R,
    vertices: Vec<Vertex>,
    keys: Vec<Keys>,
    /// By edge. An edge's number is its position here.
    targets: Vec<u32>,
    details: Vec<Detail>,
    has_details: bool,
    edge_keys: Vec<KeyMap>,
    identities: u32,
    /// The batches that have elements of arrays.
    batches: Vec<(&'a EdgeRead, RecordBatch)>,
    /// Of all Arrow arrays that are kept.
    array_bytes: usize,
    charge: Charge,
}

impl<'a, R: Reader> Adjacency<'a, R> {
    pub(super) fn new(plan: &'a WalkPlan, reader: R) -> Result<Self> {
        let keys = plan.vertices.iter().map(|(types, _)| {
            let (numbers, chunks) = (KeyMap::new(types)?, Vec::new());
            Ok(Keys { numbers, chunks })
        });
        let edge_keys = plan.edge_keys.iter().map(|types| KeyMap::new(types));
        let has_details =
            |r: &EdgeRead| r.cost.is_some() || !r.key.is_empty() || !r.elements.is_empty();
        Ok(Adjacency {
            plan,
            reader,
            vertices: Vec::new(),
            keys: keys.collect::<Result<_>>()?,
            targets: Vec::new(),
            details: Vec::new(),
            has_details: plan.reads.iter().flatten().any(has_details),
            edge_keys: edge_keys.collect::<Result<_>>()?,
            identities: 0,
            batches: Vec::new(),
            array_bytes: 0,
            charge: Charge::new(plan.account.clone()),
        })
    }

    /// The number of known vertices.
    pub(super) fn len(&self) -> usize {
        self.vertices.len()
    }

    pub(super) fn table_of(&self, vertex: u32) -> usize {
        self.vertices[vertex as usize].table as usize
    }

    fn list(&self, side: usize) -> usize {
        if self.plan.is_undirected { 0 } else { side }
    }

    pub(super) fn is_loaded(&self, side: usize, vertex: u32) -> bool {
        self.vertices[vertex as usize].edges[self.list(side)].start != UNREAD
    }

    /// Returns the range of ids of a vertex's edges, which must already be loaded. `side` says from which end of the graph
    /// pattern the search runs.
    pub(super) fn edges(&self, side: usize, vertex: u32) -> Range<u32> {
        let Edges { start, count } = self.vertices[vertex as usize].edges[self.list(side)];
        start..start + count
    }

    pub(super) fn target(&self, edge: u32) -> u32 {
        self.targets[edge as usize]
    }

    /// Returns the cost of an edge, or 0 if the pattern has no `COST`.
    pub(super) fn cost(&self, edge: u32) -> f64 {
        self.details.get(edge as usize).map_or(0.0, |d| d.cost)
    }

    /// Returns a small number that identifies an edge. It is the same for both directions of the edge.
    pub(super) fn identity(&self, edge: u32) -> u32 {
        if self.edge_keys.is_empty() {
            edge
        } else {
            self.details[edge as usize].identity
        }
    }

    /// Finds the element that an edge contributes to one of the graph walk's output arrays, and returns the column and row
    /// that hold it. `array` is the index of the output array. `side` is the end of the pattern from which the search
    /// reached the edge.
    pub(super) fn element(&self, array: usize, side: usize, edge: u32) -> (&ArrayRef, usize) {
        let detail = &self.details[edge as usize];
        let (read, batch) = &self.batches[detail.batch as usize];
        let entry = usize::from(read.is_from_destination) ^ side;
        (
            batch.column(read.elements[array][entry]),
            detail.row as usize,
        )
    }

    /// Returns one column of the keys of `vertices`, as an array. `column` is its position in the key. `vertices` must not
    /// be empty, and all must be from one table.
    pub(super) fn key_column(&self, vertices: &[u32], column: usize) -> Result<ArrayRef> {
        let places = vertices.iter().map(|v| &self.vertices[*v as usize]);
        let places = places.map(|vertex| (vertex.chunk as usize, vertex.row as usize));
        let mut places: Vec<_> = places.collect();
        // A long path adds many chunks, and each hop needs only the last ones.
        let chunks = places.iter().map(|(chunk, _)| *chunk);
        let (first, last) = (chunks.clone().min().unwrap_or(0), chunks.max().unwrap_or(0));
        places.iter_mut().for_each(|(chunk, _)| *chunk -= first);
        let chunks = &self.keys[self.table_of(vertices[0])].chunks[first..=last];
        let arrays: Vec<&dyn Array> = chunks.iter().map(|chunk| &*chunk[column]).collect();
        Ok(interleave(&arrays, &places)?)
    }

    /// Registers the vertices that searches start from, and returns their numbers.
    pub(super) fn add_seeds(&mut self, table: usize, keys: &[ArrayRef]) -> Result<Vec<u32>> {
        let numbers = self.add(table, keys, |_| true)?;
        if !self.plan.checks_seeds {
            self.mark_visible(&numbers);
        }
        self.charge(0)?;
        Ok(numbers)
    }

    fn mark_visible(&mut self, vertices: &[u32]) {
        for vertex in vertices.iter().filter(|vertex| **vertex != NONE) {
            self.vertices[*vertex as usize].presence = Presence::Visible;
        }
    }

    /// The numbers of keys. An unknown key gets one if its row `is_needed`.
    fn add(
        &mut self,
        table: usize,
        keys: &[ArrayRef],
        is_needed: impl Fn(usize) -> bool,
    ) -> Result<Vec<u32>> {
        let (known, vertices) = (&mut self.keys[table], &mut self.vertices);
        let (chunk, mut rows) = (known.chunks.len() as u32, Vec::new());
        let presence = match self.plan.vertices[table].1 {
            Some(_) => Presence::Unknown,
            None => Presence::Visible,
        };
        let numbers = known.numbers.numbers(keys, |row| {
            if !is_needed(row) {
                return NONE;
            }
            vertices.push(Vertex {
                edges: [Edges {
                    start: UNREAD,
                    count: 0,
                }; 2],
                chunk,
                row: rows.len() as u32,
                table: table as u32,
                presence,
            });
            rows.push(row as u32);
            vertices.len() as u32 - 1
        })?;
        if !rows.is_empty() {
            let rows = UInt32Array::from(rows);
            let columns = keys.iter().map(|column| Ok(take(column, &rows)?));
            let columns: Vec<ArrayRef> = columns.collect::<Result<_>>()?;
            self.array_bytes += columns
                .iter()
                .map(|c| c.get_array_memory_size())
                .sum::<usize>();
            known.chunks.push(columns);
        }
        Ok(numbers)
    }

    /// The keys of those vertices that are of a table. `None` if there are none.
    fn keys_in(&self, table: usize, vertices: &[u32]) -> Result<Option<Vec<ArrayRef>>> {
        let own = vertices.iter().filter(|v| self.table_of(**v) == table);
        let own: Vec<u32> = own.copied().collect();
        let columns = 0..self.plan.vertices[table].0.len();
        let keys = || {
            columns
                .map(|column| self.key_column(&own, column))
                .collect()
        };
        (!own.is_empty()).then(keys).transpose()
    }

    /// Removes from `vertices` those that do not exist or are hidden by a row policy. Each vertex is looked up only once.
    pub(super) async fn retain_visible(&mut self, vertices: &mut Vec<u32>) -> Result<()> {
        let mut unknown = Vec::new();
        for vertex in vertices.iter() {
            let presence = &mut self.vertices[*vertex as usize].presence;
            if *presence == Presence::Unknown {
                *presence = Presence::Missing;
                unknown.push(*vertex);
            }
        }
        let plan = self.plan;
        for (table, (_, read)) in plan.vertices.iter().enumerate() {
            let (Some(read), Some(keys)) = (read, self.keys_in(table, &unknown)?) else {
                continue;
            };
            let mut rows = self.reader.look_up(read.lookup, keys)?;
            while let Some(batch) = rows.try_next().await? {
                let found = self.add(table, &columns_at(&batch, &read.key), |_| false)?;
                self.mark_visible(&found);
            }
        }
        vertices.retain(|v| self.vertices[*v as usize].presence == Presence::Visible);
        Ok(())
    }

    /// Loads the edges of those `vertices` whose edges are not loaded yet. This is one hop of the walk.
    pub(super) async fn load(&mut self, side: usize, mut vertices: Vec<u32>) -> Result<()> {
        let (plan, list) = (self.plan, self.list(side));
        vertices.retain(|vertex| {
            let start = &mut self.vertices[*vertex as usize].edges[list].start;
            std::mem::replace(start, 0) == UNREAD
        });
        self.retain_visible(&mut vertices).await?;
        for vertex in &vertices {
            self.vertices[*vertex as usize].edges[list].start = READING;
        }
        let mut hop = Hop::default();
        for read in &plan.reads[list] {
            let Some(keys) = self.keys_in(read.tables[0], &vertices)? else {
                continue;
            };
            let mut rows = self.reader.look_up(read.read.lookup, keys)?;
            while let Some(batch) = rows.try_next().await? {
                self.add_edges(list, read, batch, &mut hop)?;
                self.charge(bytes_of(&hop.ends) + bytes_of(&hop.details) + bytes_of(&hop.invalid))?;
            }
        }
        self.check_costs(&hop).await?;
        self.append(list, &vertices, &hop);
        self.charge(0)
    }

    /// Fails for an invalid cost, unless its edge leads to a vertex that is missing or hidden.
    async fn check_costs(&mut self, hop: &Hop) -> Result<()> {
        if hop.invalid.is_empty() {
            return Ok(());
        }
        let target = |(at, _): &(usize, _)| hop.ends[*at][1];
        let mut targets = hop.invalid.iter().map(target).collect();
        self.retain_visible(&mut targets).await?;
        let mut edges = hop.invalid.iter();
        let followed = edges.find(|edge| targets.first() == Some(&target(edge)));
        followed.map_or(Ok(()), |(_, cost)| Err(wrap(invalid_cost(*cost))))
    }

    /// Adds those edges of a batch that begin in the frontier.
    fn add_edges(
        &mut self,
        list: usize,
        read: &'a EdgeRead,
        batch: RecordBatch,
        hop: &mut Hop,
    ) -> Result<()> {
        let mut from = self.add(read.tables[0], &columns_at(&batch, &read.read.key), |_| {
            false
        })?;
        for vertex in from.iter_mut().filter(|vertex| **vertex != NONE) {
            if self.vertices[*vertex as usize].edges[list].start != READING {
                *vertex = NONE;
            }
        }
        let to = columns_at(&batch, &read.to);
        let to = self.add(read.tables[1], &to, |row| from[row] != NONE)?;
        // An undirected pattern matches a loop once.
        let skips_loops = self.plan.is_undirected && read.is_from_destination;
        let is_kept = |row: usize| {
            from[row] != NONE && to[row] != NONE && !(skips_loops && from[row] == to[row])
        };
        let before = hop.ends.len();
        for row in (0..from.len()).filter(|row| is_kept(*row)) {
            self.vertices[from[row] as usize].edges[list].count += 1;
            hop.ends.push([from[row], to[row]]);
        }
        if self.has_details && hop.ends.len() > before {
            self.add_details(read, batch, is_kept, hop)?;
        }
        match self.vertices.len().max(self.targets.len() + hop.ends.len()) {
            ..ELEMENTS_MAX => Ok(()),
            _ => Err(wrap(Failure::new(
                SqlState::ProgramLimitExceeded,
                format!("a graph pattern cannot read more than {ELEMENTS_MAX} vertices or edges"),
            ))),
        }
    }

    fn add_details(
        &mut self,
        read: &'a EdgeRead,
        batch: RecordBatch,
        is_kept: impl Fn(usize) -> bool,
        hop: &mut Hop,
    ) -> Result<()> {
        let count = &mut self.identities;
        let mut next = || std::mem::replace(count, *count + 1);
        let identities = match self.edge_keys.get_mut(read.table) {
            Some(known) => {
                let unknown = |row| if is_kept(row) { next() } else { NONE };
                known.numbers(&columns_at(&batch, &read.key), unknown)?
            }
            None => Vec::new(),
        };
        let costs = read
            .cost
            .map(|at| batch.column(at).as_primitive::<Float64Type>());
        for row in (0..batch.num_rows()).filter(|row| is_kept(*row)) {
            let cost = match costs.map(|costs| costs.is_valid(row).then(|| costs.value(row))) {
                None => 0.0,
                Some(Some(cost)) if cost >= 0.0 => cost,
                Some(invalid) => {
                    hop.invalid.push((hop.details.len(), invalid));
                    0.0
                }
            };
            hop.details.push(Detail {
                cost,
                identity: match identities.get(row) {
                    Some(&NONE) => next(),
                    known => known.copied().unwrap_or(0),
                },
                batch: self.batches.len() as u32,
                row: row as u32,
            });
        }
        if !read.elements.is_empty() {
            self.array_bytes += batch.get_array_memory_size();
            self.batches.push((read, batch));
        }
        Ok(())
    }

    /// Appends the edges of a hop, grouped by vertex with a counting sort.
    fn append(&mut self, list: usize, vertices: &[u32], hop: &Hop) {
        let mut end = self.targets.len() as u32;
        for vertex in vertices {
            let edges = &mut self.vertices[*vertex as usize].edges[list];
            end += edges.count;
            edges.start = end;
        }
        self.targets.resize(end as usize, NONE);
        if self.has_details {
            self.details.resize(end as usize, Detail::default());
        }
        for (at, [from, to]) in hop.ends.iter().enumerate() {
            let start = &mut self.vertices[*from as usize].edges[list].start;
            *start -= 1;
            self.targets[*start as usize] = *to;
            if let Some(detail) = hop.details.get(at) {
                self.details[*start as usize] = *detail;
            }
        }
    }

    fn charge(&mut self, more: usize) -> Result<()> {
        let maps = self
            .keys
            .iter()
            .map(|keys| &keys.numbers)
            .chain(&self.edge_keys);
        let maps: usize = maps.map(KeyMap::bytes).sum();
        let edges = bytes_of(&self.targets) + bytes_of(&self.details);
        let bytes = bytes_of(&self.vertices) + edges + maps + self.array_bytes;
        hold(&mut self.charge, bytes + more)
    }
}

fn invalid_cost(cost: Option<f64>) -> Failure {
    let (code, message) = match cost {
        Some(_) => (
            SqlState::InvalidParameterValue,
            "the cost of an edge must not be negative or NaN",
        ),
        None => (
            SqlState::NullValueNotAllowed,
            "the cost of an edge must not be null",
        ),
    };
    let hint = "Exclude such edges with a condition in the edge pattern.";
    Failure::new(code, message).with_hint(hint)
}
