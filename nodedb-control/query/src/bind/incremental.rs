//! The analysis of an incremental view's query.
//!
//! A view is maintained by *keys*: those of its columns that follow from the joined source rows without aggregation. The
//! rows of the view with some values of the keys can be computed again without the others. [`affected`] derives the
//! queries that find these values from changed rows. [`tolerant`] finds the keys for which the query fails, and
//! [`write_check`] refuses the rows of end users that would cause that.

mod affected;
mod tolerant;
mod write_check;

use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;
use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_expr::catalog::ResultColumn;
use nodedb_expr::catalog::environment::Environment;
use nodedb_expr::expr::Expr;
use nodedb_expr::expr::fold::Given;
use nodedb_expr::rel::{ColumnId, JoinKind, Query, Rel, Scan};
use nodedb_expr::volatility::Volatility;
use nodedb_planner::access;
use nodedb_planner::plan::Plan;
use nodedb_types::datatype::{Enum, Pin};
use nodedb_types::schema::View;
use nodedb_types::value::Element;
use nodedb_types::{
    Collection, CollectionId, DataType, Failure, Result, SchemaVersion, Value, budget, key,
};

use super::{Binder, view};
use crate::context::BindContext;
use affected::Derivation;
use tolerant::Tolerant;
pub(super) use write_check::{is_write_check, write_checks};

/// Most scans with changed rows for which keys are looked up. It takes a query for each subset of them.
const CHANGED_SCANS_MAX: usize = 4;
/// Stable functions that are the same in every session of the view's owner.
const OF_OWNER: [&str; 3] = ["current_user", "current_role", "user"];
/// Functions that give the start of the span in which their second argument lies, or that time in another zone.
const BUCKETS: [&str; 4] = ["time_bucket", "date_bin", "date_trunc", "timezone"];

/// The bound query of an incrementally maintained view. It is bound with the privileges and row policies of the view's
/// owner.
pub struct Incremental {
    /// The source tables of the incremental view, in the same order as in [`View::reads`].
    pub sources: Vec<Arc<Collection>>,
    /// The positions and types of the view's key columns. After a source table changes, only the view rows with
    /// affected keys are recomputed.
    pub keys: Vec<(usize, Element)>,
    /// The incremental view's key columns that group the values of a source column into ranges, such as timestamps by hour.
    pub buckets: Vec<Bucket>,
    /// A hash of the query's operators and expressions. It changes when a policy, function or type that the query uses
    /// changes.
    pub digest: u64,
    pub schema_versions: Arc<[(CollectionId, SchemaVersion)]>,
    query: Query,
    /// Each scan with its position in `sources`.
    scans: Vec<(Scan, usize)>,
    last_column: u32,
    /// Keeps the types of the expressions alive.
    types: Vec<Pin>,
}

/// A column of an incremental view that groups source values into buckets, such as timestamps by hour. It holds
/// either the start of the bucket or the source value itself.
#[derive(Clone)]
pub struct Bucket {
    pub column: usize,
    pub source: usize,
    pub source_column: usize,
    scan: usize,
    /// In terms of the scan's columns.
    value: Expr,
}

impl Bucket {
    pub fn data_type(&self) -> DataType {
        self.value.data_type().unrounded()
    }

    /// Returns the start of the bucket that has the source value `time`.
    pub fn start_of(&self, time: &Value, environment: &Environment) -> Result<Value> {
        let constant = |part: &Expr| match part {
            Expr::Column { data_type, .. } => {
                Some(Expr::Constant(time.clone(), data_type.unrounded()))
            }
            _ => None,
        };
        budget::scope(|| Given::new(&[], environment).value(&self.value.clone().replace(&constant)))
    }
}

fn refused(what: &str) -> Failure {
    Failure::unsupported(format!("{what} in an incremental view"))
        .with_hint("Use a plain materialized view and REFRESH.")
}

impl Incremental {
    /// The name of a private view that is bound in the tolerant form of its query, which does not fail on values. Its
    /// columns are those of the query, then an error for each of them, and then an error of the whole row. An error is
    /// NULL, or a SQLSTATE, a space and a message. No name of a user has a NUL.
    pub const TOLERANT: &str = "\0the tolerant query of the incremental view";

    /// Binds the query of an incremental view. Fails with 0A000 if the query cannot be maintained incrementally.
    pub fn of(view: &Arc<View>, context: &BindContext<'_>) -> Result<Incremental> {
        let mut binder = Binder::new(context, &[]);
        let mut query = view::query_of_view(&mut binder, view)?;
        binder.statement.permissions.check()?;
        if binder.statement.permissions.masked.count() > 0 {
            return Err(refused(
                "a table with a column that is masked for the view's owner",
            ));
        }
        if !binder.statement.searches.extras.is_empty() {
            return Err(refused("a full-text search"));
        }
        let (mut scans, mut digest) = (Vec::new(), Digest::new(&mut query.rel));
        check(&query.rel, &mut scans, &mut digest)?;
        let mut trees = scans.iter().filter_map(|scan| scan.partitions.as_ref());
        if trees.any(|tree| uses(&query, tree.oid)) {
            return Err(refused("the column tableoid of a partitioned table"));
        }
        let sources = view.reads.iter();
        let sources = sources.map(|(name, _)| context.catalog.collection(name));
        let sources: Option<Vec<_>> = sources.collect();
        let sources = sources.ok_or_else(|| refused("a plain view or a sequence"))?;
        let with_source = |scan: &Scan| {
            let source = sources.iter().position(|s| s.id == scan.collection.id);
            let source = source.ok_or_else(|| refused("a function that reads tables"))?;
            Ok((scan.clone(), source))
        };
        let scans: Vec<_> = scans.into_iter().map(with_source).collect::<Result<_>>()?;
        if scans.is_empty() {
            return Err(refused("a query without tables"));
        }
        let mut incremental = Incremental {
            sources,
            keys: Vec::new(),
            buckets: Vec::new(),
            digest: digest.hasher.finish(),
            schema_versions: binder.statement.schema_versions.into(),
            query,
            scans,
            last_column: binder.statement.last_column,
            types: binder.statement.rows.pins,
        };
        incremental.find_keys();
        Ok(incremental)
    }

    fn find_keys(&mut self) {
        let all = self.scans.iter().map(|(scan, _)| (scan.id, None));
        let derived = Derivation::new(all.collect(), self.last_column).of(&self.query.rel);
        for (at, (id, column)) in self.query.columns.iter().enumerate() {
            let is_key = derived.column(*id).is_some() && key::is_key_type(&column.data_type);
            let Some(element) = Element::of(column.data_type).filter(|_| is_key) else {
                continue;
            };
            self.keys.push((at, element));
            let Some((value, of)) = bucket(&self.query.rel, *id) else {
                continue;
            };
            let mut scans = self.scans.iter().enumerate();
            self.buckets.extend(scans.find_map(|(scan, (own, source))| {
                Some(Bucket {
                    column: at,
                    source: *source,
                    source_column: own.position(of)?,
                    scan,
                    value: value.clone(),
                })
            }));
        }
    }

    /// Returns how many times the view's query scans the source table at position `source`. For `None`, returns the total
    /// for all source tables.
    pub fn scans_of(&self, source: Option<usize>) -> usize {
        let is_it = |(_, own): &&(Scan, usize)| source.is_none_or(|source| source == *own);
        self.scans.iter().filter(is_it).count()
    }

    /// Whether the query joins rows that it has grouped. A join condition can then fail on an aggregate, and
    /// [`Incremental::affected_keys`] does not find the key under which the tolerant query reports that.
    pub fn joins_groups(&self) -> bool {
        fn has_groups(rel: &Rel, is_joined: bool) -> bool {
            let is_joined = is_joined || matches!(rel, Rel::Join { .. });
            let mut inputs = rel.inputs().into_iter();
            is_joined && matches!(rel, Rel::Aggregate { .. } | Rel::Distinct { .. })
                || inputs.any(|input| has_groups(input, is_joined))
        }
        has_groups(&self.query.rel, false)
    }

    /// Returns the columns of a batch that passes changes of the table `source` to an incremental view: the table's columns
    /// plus a boolean. Each row is an image: the old or the new version of a changed row. The boolean is true for exactly
    /// one image per change, so that an update counts once.
    pub fn image_columns(source: &Collection) -> Vec<(String, DataType)> {
        let own = source.columns.iter();
        let own = own.map(|column| (column.name.clone(), column.data_type.unrounded()));
        own.chain([(String::new(), DataType::Bool)]).collect()
    }

    /// Plans queries that find the view rows to recompute after source tables have changed. The queries return the
    /// [`Incremental::keys`] of these rows, possibly with false positives. Run them at a snapshot that includes the
    /// changes. Returns `None` if too many queries would be needed.
    ///
    /// `images` has one batch per source table, with the old and new versions of its changed rows. Pass all changes in
    /// one call, unless the view has only one scan.
    ///
    /// With `is_tolerant` the queries do not fail on values, and return the keys of failing rows too.
    pub fn affected_keys(
        &self,
        images: &[RecordBatch],
        is_tolerant: bool,
        environment: &Environment,
    ) -> Result<Option<Vec<Plan>>> {
        let changed = self.scans.iter();
        let changed = changed.map(|(scan, source)| (scan.id, &images[*source]));
        let changed: Vec<_> = changed.filter(|(_, rows)| rows.num_rows() > 0).collect();
        if changed.len() > CHANGED_SCANS_MAX {
            return Ok(None);
        }
        let plan = |subset: usize| {
            let chosen = changed.iter().enumerate();
            let chosen = chosen.filter(|(at, _)| subset & (1 << at) != 0);
            let chosen = chosen.map(|(_, (scan, rows))| (*scan, Some(RecordBatch::clone(rows))));
            let mut derivation = Derivation::new(chosen.collect(), self.last_column);
            let derived = derivation.of(&self.query.rel);
            let keys = self.keys.iter();
            let keys = keys.map(|(at, _)| derived.column(self.query.columns[*at].0));
            let keys = keys.collect::<Option<Vec<_>>>();
            let keys = keys.ok_or_else(|| Failure::internal("a key that cannot be derived"))?;
            let mut rel = derived.rel;
            if is_tolerant {
                let last_column = &mut derivation.last_column;
                rel = Tolerant { last_column }.rel(rel).0;
            }
            let mut query = derivation.select(rel, keys);
            query.rel = Rel::Distinct {
                input: Box::new(query.rel),
                on: None,
                order: Vec::new(),
            };
            access::plan_query(query, &Given::new(&[], environment))
        };
        let plans = budget::scope(|| (1..1 << changed.len()).map(plan).collect::<Result<_>>());
        plans.map(Some)
    }

    /// Plans a query that finds which bucket of the incremental view, such as which hour, each source change falls into.
    /// `bucket` is the view's bucket column, and `images` has the changed rows of its source table. Rows that the view's
    /// owner cannot see are skipped.
    pub fn buckets_of(
        &self,
        bucket: &Bucket,
        images: &RecordBatch,
        environment: &Environment,
    ) -> Result<Plan> {
        let scan = &self.scans[bucket.scan].0;
        let mut derivation = Derivation::new(Vec::new(), self.last_column);
        let (rows, counts) = derivation.images(scan, Some(images.clone()));
        let conditions = scan.allowed.iter().cloned().chain([counts]);
        let seen = Rel::Filter {
            input: Box::new(rows),
            predicate: Expr::all(conditions.collect()),
        };
        let query = derivation.select(seen, vec![bucket.value.clone()]);
        budget::scope(|| access::plan_query(query, &Given::new(&[], environment)))
    }
}

/// Whether the statement is the internal one that reads a tolerant query. Its rows are stored, not shown.
pub(super) fn reads_tolerant(binder: &Binder<'_>) -> bool {
    binder.statement.effects.view.as_deref() == Some(Incremental::TOLERANT)
}

/// Rewrites the query of a view that has the name [`Incremental::TOLERANT`].
pub(super) fn tolerant_query(binder: &mut Binder<'_>, query: Query) -> Query {
    let last_column = &mut binder.statement.last_column;
    Tolerant { last_column }.query(query)
}

/// The hash of a query. It does not change with the partitions of the query's tables.
struct Digest {
    hasher: DefaultHasher,
    /// The column ids that partitions have taken. All later ids depend on their number.
    skipped: Vec<Range<u32>>,
}

impl Digest {
    fn new(rel: &mut Rel) -> Digest {
        let mut skipped = Vec::new();
        rel.scans_mut(&mut |scan| {
            let own = scan.columns.iter().chain(&scan.identity);
            let last = own.map(|id| id.0).max().unwrap_or(0);
            skipped.extend(scan.partitions.as_ref().map(|tree| last + 1..tree.oid.0));
        });
        let hasher = DefaultHasher::new();
        Digest { hasher, skipped }
    }

    fn add(&mut self, e: &Expr) {
        let renumbered = e.clone().replace(&|part| {
            let Expr::Column { id: old, .. } = part else {
                return None;
            };
            let before = self.skipped.iter().filter(|ids| ids.end <= old.0);
            let mut column = part.clone();
            if let Expr::Column { id, .. } = &mut column {
                id.0 = old
                    .0
                    .saturating_sub(before.map(|ids| ids.len() as u32).sum());
            }
            Some(column)
        });
        format!("{renumbered:?}").hash(&mut self.hasher);
        e.visit(&mut |part| hash_names(part.data_type(), &mut self.hasher));
    }
}

fn uses(query: &Query, column: ColumnId) -> bool {
    fn in_tree(rel: &Rel, column: ColumnId) -> bool {
        let is_it = |e: &Expr| matches!(e, Expr::Column { id, .. } if *id == column);
        rel.expressions().iter().any(|e| e.any(is_it))
            || rel.inputs().into_iter().any(|input| in_tree(input, column))
    }
    query.columns.iter().any(|(id, _)| *id == column) || in_tree(&query.rel, column)
}

fn result_column(data_type: DataType) -> ResultColumn {
    ResultColumn::plain(String::new(), data_type)
}

/// Refuses what cannot be maintained, and collects the scans.
fn check<'r>(rel: &'r Rel, scans: &mut Vec<&'r Scan>, digest: &mut Digest) -> Result<()> {
    for e in rel.expressions() {
        let mut refusal = None;
        e.visit(&mut |part| refusal = refusal.take().or_else(|| unsuitable(part)));
        if let Some(what) = refusal {
            let has_policy = matches!(rel, Rel::Filter { input, .. }
                if matches!(&**input, Rel::Scan(scan) if scan.is_fenced || scan.allowed.is_some()));
            return Err(if has_policy {
                refused(&what)
                    .with_detail("The cause is a row policy, or the expiry of the table's rows.")
            } else {
                refused(&what)
            });
        }
        digest.add(e);
    }
    std::mem::discriminant(rel).hash(&mut digest.hasher);
    match rel {
        Rel::Scan(scan) if scan.collection.history_columns().is_some() => {
            return Err(refused("the history of a table"));
        }
        Rel::Scan(scan) => scans.push(scan),
        Rel::Filter { .. } | Rel::Project { .. } | Rel::Join { .. } | Rel::Sort { .. } => {}
        Rel::Values { .. } | Rel::Aggregate { sets: None, .. } => {}
        Rel::Distinct { on: None, .. } => {}
        _ if rel.is_barrier() => {}
        Rel::Aggregate { .. } => return Err(refused("a grouping set")),
        Rel::Distinct { .. } => return Err(refused("DISTINCT ON")),
        Rel::Limit { .. } => return Err(refused("LIMIT or OFFSET")),
        Rel::Window { .. } => return Err(refused("a window function")),
        Rel::SetOperation { .. } => return Err(refused("a set operation")),
        Rel::Expand { .. } | Rel::Series { .. } => return Err(refused("a set-returning function")),
        Rel::Algorithm { .. } => return Err(refused("a graph algorithm")),
        Rel::Virtual { .. } => return Err(refused("a system table or a file")),
        Rel::Walk(_) => return Err(refused("a quantified graph pattern")),
        _ => return Err(refused("a recursive query")),
    }
    let mut inputs = rel.inputs().into_iter();
    inputs.try_for_each(|input| check(input, scans, digest))
}

/// Hashes the labels of an enum and the field names of a row. The text of a value has them, and `ALTER TYPE` changes them.
fn hash_names(of: DataType, digest: &mut DefaultHasher) {
    let of = of.element_or_self();
    if let Some(own) = Enum::of(of).filter(|_| of.is_enum()) {
        own.labels()
            .iter()
            .for_each(|label| label.text.hash(digest));
    } else if let DataType::Record(row) = of {
        for field in row.fields().unwrap_or_default().iter() {
            field.name.hash(digest);
            hash_names(field.data_type, digest);
        }
    }
}

/// Names a part of an expression whose value depends on more than the row.
fn unsuitable(part: &Expr) -> Option<String> {
    Some(match part {
        Expr::Subquery(_) => "a subquery in an expression".to_owned(),
        Expr::Column { outer: true, .. } => "a lateral reference".to_owned(),
        Expr::Routine { .. } => "a function that is not a single expression".to_owned(),
        Expr::Call { function, .. }
            if function.volatility == Volatility::Immutable
                || OF_OWNER.contains(&function.name) =>
        {
            return None;
        }
        Expr::Call { function, .. }
        | Expr::Volatile { function, .. }
        | Expr::Access { function, .. } => format!("the function {}", function.name),
        _ => return None,
    })
}

/// If a column is that of a scan, or a bucket of it: its value in terms of the scan, and that column. Nothing counts from
/// the side of an outer join that may be missing.
fn bucket(rel: &Rel, id: ColumnId) -> Option<(Expr, ColumnId)> {
    fn of_expression(input: &Rel, e: &Expr) -> Option<(Expr, ColumnId)> {
        let mut value = e.clone();
        match &mut value {
            Expr::Column { id, .. } => bucket(input, *id),
            Expr::Call {
                function,
                arguments,
                ..
            } if BUCKETS.contains(&function.name) => {
                let (time, of) = of_expression(input, arguments.get(1)?)?;
                arguments[1] = Expr::bool(true);
                let is_fixed = arguments.iter().all(Expr::is_constant);
                arguments[1] = time;
                is_fixed.then_some((value, of))
            }
            Expr::Cast {
                operand,
                to: DataType::Date,
                ..
            } if operand.data_type().unrounded() == DataType::Timestamp => {
                let (time, of) = of_expression(input, operand)?;
                **operand = time;
                Some((value, of))
            }
            _ => None,
        }
    }
    match rel {
        Rel::Scan(scan) => {
            let data_type = scan.collection.columns[scan.position(id)?].data_type;
            Some((Expr::column(id, data_type), id))
        }
        Rel::Project { input, expressions }
        | Rel::Aggregate {
            input,
            keys: expressions,
            ..
        } => of_expression(input, &expressions.iter().find(|(own, _)| *own == id)?.1),
        Rel::Join {
            kind, left, right, ..
        } => match kind {
            JoinKind::Inner => bucket(left, id).or_else(|| bucket(right, id)),
            JoinKind::Left => bucket(left, id),
            JoinKind::Right => bucket(right, id),
            _ => None,
        },
        _ => bucket(rel.inputs().first()?, id),
    }
}
