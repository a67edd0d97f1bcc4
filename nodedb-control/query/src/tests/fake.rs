//! A catalog with three collections, and cores that answer set queries by brute force.

mod predicate;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use arrow::array::types::{Decimal128Type, Int16Type, Int32Type, Int64Type};
use arrow::array::{
    Array, ArrayRef, AsArray, BooleanArray, Decimal256Array, Int64Array, RecordBatch,
};
use arrow::buffer::NullBuffer;
use arrow::datatypes::{DataType as Arrow, Field, Schema, i256};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use nodedb_bridge::budget::account::MemoryAccount;
use nodedb_bridge::expression::Input;
use nodedb_bridge::op::IndexOp;
use nodedb_bridge::plan::{
    Direction, Get, Grouping, Measure, OnConflict, Operand, Order, Output, OutputColumn, RowAction,
    RowWrite, SetExpr, SetQuery, Source,
};
use nodedb_executor::{RunContext, ScanItem, ScanStream, Scans, run_inline};
use nodedb_expr::catalog::environment::Environment;
use nodedb_expr::catalog::{Catalog, SessionInfo, Setting, VirtualTable};
use nodedb_planner::plan::{Folded, Plan, Staging, WriteSource, existing_output};
use nodedb_types::access::{Access, Authority};
use nodedb_types::arrow_map::{BatchBuilder, value_at};
use nodedb_types::role::Role;
use nodedb_types::schema::{IndexState, Namespace, Stream};
use nodedb_types::{
    Collection, CollectionId, Column, DataType, Engine, Failure, Index, IndexId, RelationName,
    Result, RoleId, SchemaVersion, ShardId, Value, row,
};

use crate::bind;
use crate::context::BindContext;

pub(super) struct Fake {
    collections: Vec<Arc<Collection>>,
    indexes: Vec<Arc<Index>>,
}

impl Catalog for Fake {
    fn namespaces(&self) -> Vec<Arc<Namespace>> {
        Vec::new()
    }
    fn roles(&self) -> Vec<Arc<Role>> {
        vec![Arc::new(Role::owner())]
    }
    fn who(&self) -> Arc<Authority> {
        Arc::new(Authority::of_node())
    }
    fn authority(&self, _: RoleId) -> Authority {
        Authority::of_node()
    }
    fn schema_access(&self, name: &str) -> Option<Access> {
        (name == "public").then(Access::of_public_schema)
    }
    fn database(&self) -> Arc<nodedb_types::database::Database> {
        let [default, ..] = nodedb_types::database::Database::built_in();
        Arc::new(default)
    }
    fn has_relation(&self, name: &RelationName) -> bool {
        self.collection(name).is_some()
    }
    fn collection(&self, name: &RelationName) -> Option<Arc<Collection>> {
        self.collections.iter().find(|c| c.name == *name).cloned()
    }
    fn indexes(&self, collection: CollectionId) -> Vec<Arc<Index>> {
        let own = self.indexes.iter().filter(|i| i.collection == collection);
        own.cloned().collect()
    }
    fn collections(&self) -> Vec<Arc<Collection>> {
        self.collections.clone()
    }
    fn view(&self, _: &RelationName) -> Option<Arc<nodedb_types::schema::View>> {
        None
    }
    fn views(&self) -> Vec<Arc<nodedb_types::schema::View>> {
        Vec::new()
    }
    fn streams(&self) -> Vec<Arc<Stream>> {
        Vec::new()
    }
    fn sequences(&self) -> Vec<nodedb_expr::catalog::SequenceState> {
        Vec::new()
    }
    fn settings(&self) -> Vec<Setting> {
        Vec::new()
    }
    fn referred(&self, _: CollectionId) -> std::collections::BTreeSet<usize> {
        Default::default()
    }

    fn virtual_table(&self, _: &str, _: &str) -> Option<Arc<dyn VirtualTable>> {
        None
    }
}

fn collection(
    id: u32,
    name: &str,
    columns: &[(&str, DataType)],
    key: Option<usize>,
) -> Arc<Collection> {
    Arc::new(Collection {
        properties: Default::default(),
        id: CollectionId(id),
        name: name.into(),
        engine: Engine::DocumentStrict,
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
        version: SchemaVersion(1),
        columns: columns
            .iter()
            .map(|(name, data_type)| Column::new((*name).to_owned(), *data_type))
            .collect(),
        key: key.into_iter().collect(),
    })
}

fn index(
    id: u32,
    name: &str,
    on: u32,
    method: &str,
    columns: &[usize],
    class: Option<&str>,
) -> Arc<Index> {
    Arc::new(Index {
        properties: Default::default(),
        id: IndexId(id),
        name: name.into(),
        collection: CollectionId(on),
        method: method.to_owned(),
        columns: columns.to_vec(),
        orders: Vec::new(),
        operator_class: class.map(str::to_owned),
        options: Vec::new(),
        state: IndexState::Public,
        unique: None,
        condition: None,
        included: Vec::new(),
        comments: Default::default(),
    })
}

/// Stored rows by collection and key.
type Rows = BTreeMap<(u32, Vec<u8>), Vec<Value>>;

/// There is no other session.
struct NoSessions;

impl nodedb_expr::catalog::Sessions for NoSessions {
    fn blockers(&self, _: i32) -> Vec<i32> {
        Vec::new()
    }

    fn reset_statements(&self, _: nodedb_types::RoleId, _: [i64; 3]) -> Result<()> {
        Ok(())
    }

    fn now_us(&self) -> i64 {
        0
    }

    fn signal(&self, _: RoleId, _: i32, _: nodedb_expr::catalog::Signal) -> Result<bool> {
        Ok(false)
    }
}

/// A database in memory.
#[derive(Clone)]
pub(super) struct Db {
    pub catalog: Arc<dyn Catalog>,
    rows: Arc<Mutex<Rows>>,
    session: Arc<SessionInfo>,
}

impl Db {
    /// `packages`, `tenants` and `notes` (without a key), empty.
    pub(super) fn empty() -> Db {
        let text = DataType::Text(None);
        let collections = vec![
            collection(
                1025,
                "notes",
                &[("at", DataType::TimestampTz), ("body", text)],
                None,
            ),
            collection(
                1024,
                "packages",
                &[
                    ("id", DataType::Int8),
                    ("name", text),
                    ("tenant_id", DataType::Int4),
                    ("size", DataType::Int8),
                    ("price", DataType::Numeric(Some((10, 2)))),
                    ("score", DataType::Float8),
                    ("embedding", DataType::Vector(Some(2))),
                    ("location", DataType::Geography(None)),
                    ("added", DataType::Date),
                    ("attributes", DataType::Jsonb),
                ],
                Some(0),
            ),
            collection(
                1026,
                "tenants",
                &[("id", DataType::Int4), ("title", text)],
                Some(0),
            ),
        ];
        let indexes = vec![
            index(1, "packages_tenant", 1024, "btree", &[2], None),
            index(2, "packages_text", 1024, "fulltext", &[1], None),
            index(3, "packages_place", 1024, "rtree", &[7], None),
            index(
                4,
                "packages_meaning",
                1024,
                "hnsw",
                &[6],
                Some("vector_cosine_ops"),
            ),
        ];
        Db {
            catalog: Arc::new(Fake {
                collections,
                indexes,
            }),
            rows: Arc::default(),
            session: Arc::new(SessionInfo {
                user: "ada".to_owned(),
                session_user: "ada".to_owned(),
                database: "nodedb".to_owned(),
                server_version: "15.0".to_owned(),
                process_id: 7,
                ..SessionInfo::new(RoleId::OWNER)
            }),
        }
    }

    /// Six packages and three tenants.
    pub(super) fn filled() -> Db {
        let db = Db::empty();
        db.ok("INSERT INTO tenants VALUES (1, 'one'), (2, 'two'), (3, 'three')");
        db.ok("INSERT INTO packages (id, name, tenant_id, size, price, score, embedding, added) VALUES
            (1, 'alpha', 1, 10, 1.50, 0.5, '[1,0]', '2024-01-01'),
            (2, 'beta', 1, 20, 2.25, 1.5, '[0,1]', '2024-02-01'),
            (3, 'gamma', 2, 30, NULL, NULL, '[1,1]', '2024-03-01'),
            (4, 'delta', 2, NULL, 10.00, 'NaN', NULL, NULL),
            (5, NULL, NULL, 50, 0.01, -1, '[2,1]', '2023-12-31'),
            (6, 'Zeta', 4, 5, 99.99, 3, '[-1,0]', '2024-02-29')");
        db
    }

    pub(super) fn environment(&self) -> Environment {
        let ids = std::sync::atomic::AtomicU64::new(1);
        Environment {
            now_us: 1_704_164_645_000_000,
            statement_us: 1_704_164_645_000_000,
            random: nodedb_expr::catalog::environment::RandomCounter::new(1),
            sessions: Arc::new(NoSessions),
            sequences: None,
            written: Vec::new(),
            trigger_depth: 0,
            transaction_id: 0,
            cursors: Vec::new(),
            key_seed: 9,
            shards: 4,
            row_ids: Arc::new(move |count| {
                ids.fetch_add(count, std::sync::atomic::Ordering::Relaxed)
            }),
            session: self.session.clone(),
        }
    }

    pub(super) fn bind(&self, sql: &str, types: &[Option<DataType>]) -> Result<crate::Bound> {
        let dialect = sqlparser::dialect::PostgreSqlDialect {};
        let statements = sqlparser::parser::Parser::parse_sql(&dialect, sql)
            .map_err(|e| Failure::new(nodedb_types::SqlState::SyntaxError, e.to_string()))?;
        let context = BindContext {
            catalog: self.catalog.clone(),
            session: &self.session,
            text: sql,
        };
        bind(&statements[0], types, &context)
    }

    pub(super) fn plan(&self, sql: &str, parameters: &[Value]) -> Result<Plan> {
        self.bind(sql, &[])?
            .instantiate(parameters, &self.environment())
    }

    /// Result rows as text, cells separated by `|`, NULL empty.
    pub(super) fn query(&self, sql: &str, parameters: &[Value]) -> Result<Vec<String>> {
        let plan = self.plan(sql, parameters)?;
        let batches = self.run(plan)?;
        let mut lines = Vec::new();
        for batch in batches {
            for row in 0..batch.num_rows() {
                let mut cells = Vec::new();
                for (i, field) in batch.schema().fields().iter().enumerate() {
                    let data_type = nodedb_types::arrow_map::data_type_of(field)?;
                    let mut text = String::new();
                    let value = value_at(batch.column(i), row, &data_type)?;
                    if !value.is_null() {
                        nodedb_types::text::format(&value, &mut text);
                    }
                    cells.push(text);
                }
                lines.push(cells.join("|"));
            }
        }
        Ok(lines)
    }

    /// Runs statements and compares their rows; `!` before a SQLSTATE says that it must fail so.
    pub(super) fn check<T: AsRef<str>>(&self, cases: &[(&str, T)]) {
        let mut wrong = Vec::new();
        for (sql, expected) in cases {
            let got = match self.query(sql, &[]) {
                Ok(lines) => lines.join(";"),
                Err(failure) => format!("!{}", failure.code()),
            };
            if got != expected.as_ref() {
                let why = self.query(sql, &[]).err();
                wrong.push(format!(
                    "{sql}\n  gave {got:?}\n  not  {:?}\n  {why:?}",
                    expected.as_ref()
                ));
            }
        }
        assert!(wrong.is_empty(), "\n{}", wrong.join("\n"));
    }

    /// Rows joined by `;`.
    pub(super) fn ok(&self, sql: &str) -> String {
        match self.query(sql, &[]) {
            Ok(lines) => lines.join(";"),
            Err(failure) => panic!("{sql}: {failure:?}"),
        }
    }

    /// The SQLSTATE of a statement that fails.
    pub(super) fn code(&self, sql: &str) -> &'static str {
        match self.query(sql, &[]) {
            Ok(lines) => panic!("{sql}: gave {lines:?}"),
            Err(failure) => failure.code().code(),
        }
    }

    fn run(&self, plan: Plan) -> Result<Vec<RecordBatch>> {
        match plan {
            Plan::Get(plan) => {
                let rows = self.get(&plan.get)?;
                Ok(vec![plan.projection.apply(&rows)?])
            }
            Plan::Set(plan) => {
                let cores = (0..2).map(|core| self.set_query(&plan.query, core));
                let cores = cores.collect::<Result<Vec<_>>>()?;
                if matches!(plan.query.output, Output::Count) {
                    let count = cores.iter().map(|(_, count)| *count as u64).sum();
                    return Ok(vec![plan.projection.apply_count(count)?]);
                }
                let batches: Vec<Vec<RecordBatch>> =
                    cores.into_iter().map(|(batch, _)| vec![batch]).collect();
                let end = plan.limit.map(|l| (l + plan.offset) as usize);
                let merged = match &plan.merge {
                    Some(merge) => merge.merge(batches, end)?,
                    None => batches.into_iter().flatten().collect(),
                };
                let schema = merged.first().map(RecordBatch::schema);
                let Some(schema) = schema else {
                    return Ok(Vec::new());
                };
                let whole = arrow::compute::concat_batches(&schema, &merged).unwrap();
                let skip = (plan.offset as usize).min(whole.num_rows());
                let rows =
                    (whole.num_rows() - skip).min(plan.limit.map_or(usize::MAX, |l| l as usize));
                Ok(vec![plan.projection.apply(&whole.slice(skip, rows))?])
            }
            Plan::Relational(plan) => {
                let context = RunContext {
                    routines: None,
                    scans: Arc::new(self.clone()),
                    account: Arc::new(MemoryAccount::new(1 << 28)),
                    explain: None,
                    foreign_keys_hold: true,
                    parallelism: Default::default(),
                };
                let rows = run_inline(*plan, context);
                let rows: Vec<Result<RecordBatch>> =
                    futures::executor::block_on(rows.collect::<Vec<_>>());
                rows.into_iter().collect()
            }
            Plan::Cached(plan) => self.run(plan.plan_again()?),
            Plan::Write(plan) => self.write(*plan),
            Plan::Lock(plan) => self.run(plan.read(plan.limit)?),
        }
    }

    fn write(&self, plan: nodedb_planner::plan::WritePlan) -> Result<Vec<RecordBatch>> {
        let mut staged = Vec::new();
        match plan.source {
            WriteSource::RowByRow(_) => panic!("these tables have no triggers"),
            WriteSource::Ready { .. } | WriteSource::Partitions(_) => {
                panic!("these tables have no partitions")
            }
            WriteSource::Keyed(writes) => {
                staged.push(self.stage(&plan.collection, writes, plan.returning.as_deref())?);
            }
            WriteSource::Read { read, sink } => {
                let mut writes = Vec::new();
                for batch in self.run(*read)? {
                    match sink.fold(&batch)? {
                        Folded::Writes(more) => writes.extend(more),
                        Folded::Staged(done) => staged.push(done),
                    }
                }
                let writes = sink.check_distinct(writes)?;
                staged.push(self.stage(&plan.collection, writes, plan.returning.as_deref())?);
            }
        }
        let mut rows = self.rows.lock().unwrap();
        let types: Vec<DataType> = plan
            .collection
            .columns
            .iter()
            .map(|c| c.data_type)
            .collect();
        let mut returned = Vec::new();
        for done in staged {
            for row in done.rows {
                let key = (plan.collection.id.0, row.key.to_vec());
                match row.row {
                    Some(bytes) => {
                        rows.insert(key, row::RowView::new(&bytes)?.to_values(&types)?);
                    }
                    None => {
                        rows.remove(&key);
                    }
                }
            }
            returned.extend(done.returning);
        }
        Ok(returned)
    }

    fn stage(
        &self,
        collection: &Arc<Collection>,
        writes: Vec<RowWrite>,
        returning: Option<&nodedb_planner::plan::Returning>,
    ) -> Result<nodedb_planner::plan::Staged> {
        for write in &writes {
            if let RowAction::Insert {
                on_conflict: OnConflict::Fail,
                ..
            } = &write.action
            {
                assert!(write.shard < ShardId(4));
            }
        }
        let get = Get {
            collection: collection.id,
            keys: writes.iter().map(|w| (w.shard, w.key.clone())).collect(),
            filter: None,
            output: existing_output(collection),
        };
        let existing = self.get(&get)?;
        let staging = Staging {
            collection,
            now_us: 0,
            returning,
            watched: &[],
            arbiters: None,
        };
        staging.stage(writes, &[existing])
    }

    fn stored(&self, collection: CollectionId) -> Vec<(Vec<u8>, Vec<Value>)> {
        let rows = self.rows.lock().unwrap();
        let own = rows.iter().filter(|((c, _), _)| *c == collection.0);
        own.map(|((_, key), row)| (key.clone(), row.clone()))
            .collect()
    }

    fn schema(&self, collection: CollectionId) -> Arc<Collection> {
        let all = self.catalog.collections();
        all.into_iter().find(|c| c.id == collection).unwrap()
    }

    fn get(&self, get: &Get) -> Result<RecordBatch> {
        let collection = self.schema(get.collection);
        let stored = self.stored(get.collection);
        let mut found = Vec::new();
        for (_, key) in &get.keys {
            found.extend(stored.iter().filter(|(k, _)| k[..] == key[..]).cloned());
        }
        if let Some(filter) = &get.filter {
            let input = columns_of(&collection, &found, &filter.inputs())?;
            let mask = filter.evaluate(&input)?;
            let mask = mask.as_boolean().clone();
            let mut row = 0;
            found.retain(|_| {
                row += 1;
                mask.is_valid(row - 1) && mask.value(row - 1)
            });
        }
        output(&collection, &found, &get.output, &[], &[])
    }

    /// The groups of one grouping set, with its number.
    fn one_set(
        &self,
        query: &SetQuery,
        of: &Grouping,
        at: usize,
        core: usize,
    ) -> Result<RecordBatch> {
        let (mut query, mut grouping) = (query.clone(), of.clone());
        grouping.keys = of.sets[at].clone();
        query.output = Output::Groups(Arc::new(grouping));
        let (batch, rows) = self.set_query(&query, core)?;
        let mut columns = batch.columns().to_vec();
        columns.push(Arc::new(arrow::array::Int32Array::from_value(
            at as i32, rows,
        )));
        Ok(RecordBatch::try_from_iter(columns.into_iter().map(|column| ("", column))).unwrap())
    }

    /// One of two cores: rows by the parity of their position.
    fn set_query(&self, query: &SetQuery, core: usize) -> Result<(RecordBatch, usize)> {
        let collection = self.schema(query.collection);
        let all = self.stored(query.collection);
        let own = all.into_iter().enumerate().filter(|(i, _)| i % 2 == core);
        let mut own: Vec<_> = own.map(|(_, row)| row).collect();
        let mut truths = Vec::new();
        for source in &query.sources {
            truths.push(match source {
                Source::Expression(e) => {
                    let mask = e.evaluate(&columns_of(&collection, &own, &e.inputs())?)?;
                    let mask = mask.as_boolean();
                    (0..own.len())
                        .map(|i| mask.is_valid(i).then(|| mask.value(i)))
                        .collect()
                }
                Source::Keys(op) => {
                    let (key, op) = (
                        collection.key_column().unwrap(),
                        IndexOp::Ordered(op.clone()),
                    );
                    own.iter()
                        .map(|(_, row)| predicate::test(&op, &row[key]))
                        .collect()
                }
                Source::KeyList(list) => {
                    let key = collection.key_column().unwrap();
                    let op = IndexOp::Ordered(list.op().unwrap().clone());
                    own.iter()
                        .map(|(_, row)| predicate::test(&op, &row[key]))
                        .collect()
                }
                Source::RowIds(ids) => own
                    .iter()
                    .map(|(key, _)| Some(ids.contains(&(surrogate(key) as u32))))
                    .collect(),
                Source::Index { index, op } => {
                    let all = self.catalog.indexes(collection.id);
                    let index = all.iter().find(|i| i.id == *index).unwrap();
                    let column = index.columns[0];
                    own.iter()
                        .map(|(_, row)| predicate::test(op, &row[column]))
                        .collect::<Vec<_>>()
                }
            });
        }
        let keep: Vec<usize> = (0..own.len())
            .filter(|i| holds(&query.set, &truths, *i) == Some(true))
            .collect();
        let kept_truths: Vec<Vec<Option<bool>>> = truths
            .iter()
            .map(|t| keep.iter().map(|i| t[*i]).collect())
            .collect();
        own = keep.iter().map(|i| own[*i].clone()).collect();
        if let Output::Groups(grouping) = &query.output {
            let batch = groups_of(&collection, &own, grouping)?;
            return Ok((batch, own.len()));
        }
        let Output::Rows(columns) = &query.output else {
            return Ok((
                RecordBatch::new_empty(Arc::new(arrow::datatypes::Schema::empty())),
                own.len(),
            ));
        };
        let scores: Vec<Option<f64>> = own
            .iter()
            .map(|(_, row)| score(&query.order, row))
            .collect();
        let mut order: Vec<usize> = (0..own.len()).collect();
        match &query.order {
            Order::Any => {}
            Order::Key(Direction::Ascending) => order.sort_by(|a, b| own[*a].0.cmp(&own[*b].0)),
            Order::Key(Direction::Descending) => order.sort_by(|a, b| own[*b].0.cmp(&own[*a].0)),
            Order::Index {
                direction, ties, ..
            } => {
                let tie = |i: usize| {
                    let mut bytes = Vec::new();
                    if let nodedb_bridge::plan::Ties::By(columns) = ties {
                        for (at, order) in columns {
                            nodedb_bridge::op::key_ranges::encode(
                                &own[i].1[*at],
                                *order,
                                &mut bytes,
                            )
                            .unwrap();
                        }
                    }
                    (bytes, own[i].0.clone())
                };
                let key = |i: usize| nodedb_types::key::of(&own[i].1[2]).unwrap();
                order.sort_by(|a, b| {
                    let by = key(*a).cmp(&key(*b));
                    let by = if *direction == Direction::Descending {
                        by.reverse()
                    } else {
                        by
                    };
                    by.then(tie(*a).cmp(&tie(*b)))
                });
            }
            Order::Rank(_) => order.sort_by(|a, b| {
                let key = |i: usize| scores[i].unwrap_or(f64::INFINITY);
                key(*a).total_cmp(&key(*b)).then(own[*a].0.cmp(&own[*b].0))
            }),
        }
        order.truncate(query.limit.map_or(usize::MAX, |l| l as usize));
        let rows: Vec<_> = order.iter().map(|i| own[*i].clone()).collect();
        let scores: Vec<_> = order.iter().map(|i| scores[*i]).collect();
        let truths: Vec<Vec<_>> = kept_truths
            .iter()
            .map(|t| order.iter().map(|i| t[*i]).collect())
            .collect();
        let batch = output(&collection, &rows, columns, &truths, &scores)?;
        let count = batch.num_rows();
        Ok((batch, count))
    }
}

fn columns_of(
    collection: &Collection,
    rows: &[(Vec<u8>, Vec<Value>)],
    inputs: &[Input],
) -> Result<RecordBatch> {
    let types: Vec<DataType> = collection.columns.iter().map(|c| c.data_type).collect();
    let fields = inputs.iter().map(|i| (String::new(), types[i.column]));
    let mut builder = BatchBuilder::new(&fields.collect::<Vec<_>>());
    for (_, values) in rows {
        let stored = row::encode(values, &types)?;
        let view = row::RowView::new(&stored)?;
        for (at, input) in inputs.iter().enumerate() {
            builder.push_stored(at, input.stored(&view)?, &types[input.column])?;
        }
        builder.end_row();
    }
    builder.finish()
}

/// Every row as a group of its own, which is as good as any other partial grouping.
fn groups_of(
    collection: &Collection,
    rows: &[(Vec<u8>, Vec<Value>)],
    grouping: &Grouping,
) -> Result<RecordBatch> {
    let values = grouping.values.iter().map(|operand| match operand {
        Operand::Column(at) => Ok(columns_of(collection, rows, &[Input::column(*at)])?
            .column(0)
            .clone()),
        Operand::Expression(e) => e.evaluate(&columns_of(collection, rows, &e.inputs())?),
    });
    let values = values.collect::<Result<Vec<ArrayRef>>>()?;
    let keys = grouping.keys.iter().map(|at| values[*at].clone());
    let mut columns: Vec<ArrayRef> = keys.collect();
    for aggregate in &grouping.aggregates {
        let counts = |row: &usize| {
            let filter = aggregate.filter.map(|at| values[at].as_boolean());
            let of = aggregate.of.map(|at| &values[at]);
            filter.is_none_or(|f| f.is_valid(*row) && f.value(*row))
                && of.is_none_or(|of| of.is_valid(*row))
        };
        let counted: Vec<bool> = (0..rows.len()).map(|row| counts(&row)).collect();
        if aggregate.measure == Measure::Count {
            let ones = counted.iter().map(|counted| i64::from(*counted));
            columns.push(Arc::new(Int64Array::from_iter_values(ones)));
            continue;
        }
        let of = &values[aggregate.of.unwrap()];
        let nulls = NullBuffer::from(counted);

        columns.push(match (aggregate.measure, of.data_type()) {
            (Measure::Sum, Arrow::Float32 | Arrow::Float64) => {
                let wide = arrow::compute::cast(of, &Arrow::Float64).unwrap();
                masked(&wide, &nulls)
            }
            (Measure::Sum, data_type) if *data_type != Arrow::LargeBinary => {
                let units = (0..rows.len()).map(|row| match data_type {
                    _ if of.is_null(row) => i256::ZERO,
                    Arrow::Int16 => i256::from(of.as_primitive::<Int16Type>().value(row)),
                    Arrow::Int32 => i256::from(of.as_primitive::<Int32Type>().value(row)),
                    Arrow::Int64 => i256::from(of.as_primitive::<Int64Type>().value(row)),
                    Arrow::Decimal128(..) => {
                        i256::from_i128(of.as_primitive::<Decimal128Type>().value(row))
                    }
                    other => panic!("a sum of {other}"),
                });
                let units = Decimal256Array::from_iter_values(units);
                let units = units.with_data_type(Arrow::Decimal256(76, 0));
                masked(&(Arc::new(units) as ArrayRef), &nulls)
            }

            _ => masked(of, &nulls),
        });
    }
    let fields = columns.iter().enumerate();
    let fields =
        fields.map(|(i, array)| Field::new(i.to_string(), array.data_type().clone(), true));
    let schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
    nodedb_expr::batch::batch_of(schema, columns, rows.len())
}

/// NULL where it does not count.
fn masked(array: &ArrayRef, counted: &NullBuffer) -> ArrayRef {
    let hidden = BooleanArray::new(!counted.inner(), None);
    arrow::compute::nullif(array, &hidden).unwrap()
}

fn output(
    collection: &Collection,
    rows: &[(Vec<u8>, Vec<Value>)],
    columns: &[OutputColumn],
    truths: &[Vec<Option<bool>>],
    scores: &[Option<f64>],
) -> Result<RecordBatch> {
    if columns.is_empty() {
        return nodedb_expr::batch::rows_only(rows.len());
    }
    let fields: Vec<(String, DataType)> = columns
        .iter()
        .enumerate()
        .map(|(i, c)| {
            let data_type = match c {
                OutputColumn::Column(c) => collection.columns[*c].data_type,
                OutputColumn::Key => DataType::Bytea,
                OutputColumn::Surrogate | OutputColumn::Version => DataType::Int8,
                OutputColumn::Shard => DataType::Int4,
                OutputColumn::Truth(_) => DataType::Bool,
                OutputColumn::Score => DataType::Float8,
            };
            (i.to_string(), data_type)
        })
        .collect();
    let mut builder = BatchBuilder::new(&fields);
    for (r, (key, row)) in rows.iter().enumerate() {
        for (i, c) in columns.iter().enumerate() {
            let value = match c {
                OutputColumn::Column(c) => row[*c].clone(),
                OutputColumn::Key => Value::Bytea(key.clone()),
                OutputColumn::Surrogate => Value::Int8(surrogate(key)),
                OutputColumn::Version => Value::Int8(77),
                OutputColumn::Shard => Value::Int4(0),
                OutputColumn::Truth(t) => truths[*t][r].map_or(Value::Null, Value::Bool),
                OutputColumn::Score => scores[r].map_or(Value::Null, Value::Float8),
            };
            builder.push_value(i, &value)?;
        }
        builder.end_row();
    }
    builder.finish()
}

/// A number for a row that its key tells.
fn surrogate(key: &[u8]) -> i64 {
    let hash = key
        .iter()
        .fold(7u32, |h, b| h.wrapping_mul(31).wrapping_add(u32::from(*b)));
    i64::from(hash | 1)
}

fn holds(set: &SetExpr, truths: &[Vec<Option<bool>>], row: usize) -> Option<bool> {
    match set {
        SetExpr::All => Some(true),
        SetExpr::Nothing => Some(false),
        SetExpr::Source(i) => truths[*i][row],
        SetExpr::And(sets) => junction(sets, truths, row, false),
        SetExpr::Or(sets) => junction(sets, truths, row, true),
        SetExpr::Not(set) => holds(set, truths, row).map(|b| !b),
        SetExpr::IsUnknown(set) => Some(holds(set, truths, row).is_none()),
    }
}

/// One `decisive` operand decides, else one that is unknown makes the whole unknown.
fn junction(
    sets: &[SetExpr],
    truths: &[Vec<Option<bool>>],
    row: usize,
    decisive: bool,
) -> Option<bool> {
    let values: Vec<_> = sets.iter().map(|s| holds(s, truths, row)).collect();
    if values.contains(&Some(decisive)) {
        return Some(decisive);
    }
    (!values.contains(&None)).then_some(!decisive)
}

fn score(order: &Order, row: &[Value]) -> Option<f64> {
    let Order::Rank(spec) = order else {
        return None;
    };
    match &spec.rank {
        nodedb_bridge::op::IndexRank::Vector(rank) => match &row[rank.column] {
            Value::Vector(v) => Some(nodedb_types::vector::distance(rank.metric, v, &rank.query)),
            _ => None,
        },
        nodedb_bridge::op::IndexRank::Text(_) => Some(1.0),
        nodedb_bridge::op::IndexRank::Sparse(_) => unreachable!("no sparse index is made here"),
        nodedb_bridge::op::IndexRank::Spatial(_) => unreachable!("no spatial index is made here"),
    }
}

impl Scans for Db {
    fn query(&self, query: SetQuery) -> BoxFuture<'static, Result<Vec<ScanStream>>> {
        let db = self.clone();
        async move {
            let mut streams: Vec<ScanStream> = Vec::new();
            for core in 0..2 {
                if let Output::Groups(grouping) = &query.output
                    && !grouping.sets.is_empty()
                {
                    let sets =
                        (0..grouping.sets.len()).map(|at| db.one_set(&query, grouping, at, core));
                    let sets =
                        sets.filter(|set| !set.as_ref().is_ok_and(|set| set.num_rows() == 0));
                    let sets: Vec<_> = sets.map(|set| set.map(ScanItem::Batch)).collect();
                    streams.push(stream::iter(sets).boxed());
                    continue;
                }
                let (batch, count) = db.set_query(&query, core)?;
                let item = match query.output {
                    Output::Count => ScanItem::Count(count as u64),
                    Output::Rows(_) | Output::Groups(_) | Output::SortKeys => {
                        ScanItem::Batch(batch)
                    }
                };
                streams.push(stream::iter([Ok(item)]).boxed());
            }
            Ok(streams)
        }
        .boxed()
    }

    fn get(&self, get: Get) -> BoxFuture<'static, Result<Vec<ScanStream>>> {
        let db = self.clone();
        async move {
            let batch = Db::get(&db, &get)?;
            Ok(vec![stream::iter([Ok(ScanItem::Batch(batch))]).boxed()])
        }
        .boxed()
    }
}
