//! Binds `text_match`, `bm25_score` and their forms for search boxes.
//!
//! A call becomes a column of the scan whose index answers it. A view, a subquery or a CTE can be searched if it returns
//! all columns of such an index unchanged, so a search tells nothing about columns that a view hides. Above `UNION`,
//! each branch is searched. Above `INTERSECT` and `EXCEPT`, the first one is.

mod barrier;
pub(super) mod shared;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use nodedb_bridge::op::text::TextFunction;
use nodedb_expr::expr::Expr;
use nodedb_expr::function::search::{DEFERRED_MATCH, DEFERRED_SCORE};
use nodedb_expr::function::text_index::SCORED_WORDS;
use nodedb_expr::rel::search::deferred;
use nodedb_expr::rel::{ColumnId, Extra, JoinKind, Rel, Scan, SetKind};
use nodedb_planner::relational::for_subqueries;
use nodedb_planner::relational::search::columns_used;
use nodedb_types::{Collection, DataType, Failure, Index, Result, SqlState, Value};
use sqlparser::ast;

use super::Binder;
use super::name::{NamedRelation, fold_case};
use super::routine::callers;
use super::select::search::expression_size;
use super::start::Start;

const TEXT: DataType = DataType::Text(None);

/// The text searches of a statement, and what its views and subqueries offer to them.
#[derive(Default)]
pub(super) struct Searches {
    /// Maps each scan id to the per-row values that an index must supply for that scan, such as `bm25_score`.
    pub extras: HashMap<u32, Vec<Extra>>,
    /// The query of each search, by its column.
    queries: BTreeMap<ColumnId, Expr>,
    /// How the query of each text score is read, by its column. A union has the syntax of its first branch.
    syntaxes: HashMap<ColumnId, Syntax>,
    /// The scans with a full-text index inside views and subqueries. The flag says whether a search can reach the scan.
    inner: BTreeMap<u32, (Arc<Scan>, bool)>,
    /// Pairs of the first column of a relation and the column of a search that names it.
    targets: BTreeSet<(ColumnId, ColumnId)>,
    unions: Vec<Union>,
    /// The CTEs that are computed once for several references, by id.
    shared: BTreeMap<u32, shared::Cte>,
    /// By scan id: the condition of the rows that a score counts, or the reason why the scan has no scores.
    counted: HashMap<u32, Result<Expr, &'static str>>,
}

/// What decides the words of a query.
#[derive(Clone)]
struct Syntax {
    function: &'static TextFunction,
    table: Arc<Collection>,
    index: Arc<Index>,
}

/// A set operation inside a view or a subquery.
struct Union {
    kind: SetKind,
    /// Each column, with the columns of the two branches.
    columns: Vec<(ColumnId, [ColumnId; 2])>,
    /// The columns that searches have added.
    added: Vec<((ColumnId, DataType), [ColumnId; 2])>,
}

/// One call of a search function.
#[derive(Clone, PartialEq)]
struct Search {
    function: &'static TextFunction,
    query: Expr,
    returns: DataType,
    /// Whether it names a column, and not a relation.
    is_of_column: bool,
    /// Whether only the executor can compute the query.
    is_deferred: bool,
}

fn text_indexes(scan: &Scan) -> impl Iterator<Item = &Arc<Index>> {
    scan.indexes
        .iter()
        .filter(|index| index.method == "fulltext")
}

/// Returns the [definition](nodedb_expr::function::text_index) of a full-text index, as arguments of a function.
pub(super) fn definition(table: &Collection, index: &Index) -> Vec<Expr> {
    let count = Expr::Constant(Value::Int4(index.columns.len() as i32), DataType::Int4);
    let names = index.columns.iter().map(|at| &table.columns[*at].name);
    let options = index.options.iter().flat_map(|(name, value)| [name, value]);
    let texts = names
        .chain(options)
        .map(|text| Expr::Constant(Value::Text(text.clone()), TEXT));
    std::iter::once(count).chain(texts).collect()
}

impl Searches {
    /// Records the tables that can be searched through a view, a subquery or a CTE.
    pub(super) fn note_derived(&mut self, rel: &Rel) {
        self.note(rel, true);
    }

    /// Records that no search can reach the tables of `rel` any more.
    pub(super) fn note_closed(&mut self, rel: &Rel) {
        self.note(rel, false);
    }

    fn note(&mut self, rel: &Rel, is_open: bool) {
        let is_widened = matches!(
            rel,
            Rel::SetOperation {
                kind: SetKind::Union,
                ..
            } | Rel::Materialized { .. }
        );
        for input in rel.inputs() {
            self.note(input, is_open && (is_widened || rel.passes_columns(true)));
        }
        match rel {
            Rel::Scan(scan) if text_indexes(scan).next().is_some() => {
                self.inner
                    .insert(scan.id, (Arc::new(scan.clone()), is_open));
            }
            Rel::SetOperation {
                kind,
                left,
                right,
                columns,
                ..
            } if !self.inner.is_empty()
                && columns
                    .first()
                    .is_some_and(|(id, _)| self.branches(*id).is_none()) =>
            {
                let sides = left.columns().into_iter().zip(right.columns());
                let columns = columns
                    .iter()
                    .zip(sides)
                    .map(|(own, (l, r))| (own.0, [l.0, r.0]));
                self.unions.push(Union {
                    kind: *kind,
                    columns: columns.collect(),
                    added: Vec::new(),
                });
            }
            _ => {}
        }
    }

    /// Makes later text scores of a scan fail with 0A000. `why` completes the words "a text score".
    pub(super) fn refuse_scores(&mut self, scan: u32, why: &'static str) {
        self.counted.insert(scan, Err(why));
    }

    /// For a column of a union, returns the union's position and the columns of its branches.
    fn branches(&self, id: ColumnId) -> Option<(usize, [ColumnId; 2])> {
        self.unions.iter().enumerate().find_map(|(at, union)| {
            let added = union.added.iter().map(|(own, sides)| (own.0, *sides));
            Some((
                at,
                union
                    .columns
                    .iter()
                    .copied()
                    .chain(added)
                    .find(|(own, _)| *own == id)?
                    .1,
            ))
        })
    }

    /// Returns the scan and the position of the table column that a column of a view or a subquery shows. For a union,
    /// it is that of the first branch.
    pub(super) fn origin(&self, id: ColumnId) -> Option<(&Scan, usize)> {
        match self.branches(id) {
            Some((_, [left, _])) => self.origin(left),
            None => self
                .inner
                .values()
                .find_map(|(scan, _)| Some((&**scan, scan.position(id)?))),
        }
    }

    /// Whether `id` is a column of a relation, or a search that names the relation.
    pub(super) fn belongs_to(&self, relation: &NamedRelation, id: ColumnId) -> bool {
        relation
            .columns
            .iter()
            .any(|own| own.id == id || self.targets.contains(&(own.id, id)))
    }

    /// Whether `id` is a search in `rows` that reads only the columns `grouped`, and so has one result for each group.
    pub(super) fn depends_on(&self, id: ColumnId, grouped: &[ColumnId], rows: &Rel) -> bool {
        // A row that an outer join adds has no result, unlike a row whose text is NULL.
        let adds_rows =
            |rel: &Rel| matches!(rel, Rel::Join { kind, .. } if *kind != JoinKind::Inner);
        !rows.any_operator(&adds_rows)
            && rows.any_operator(&|rel| {
                let Rel::Scan(scan) = rel else { return false };
                let is_grouped = |at: &usize| {
                    matches!(scan.collection.columns[*at].data_type, DataType::Text(_))
                        && grouped.contains(&scan.columns[*at])
                };
                let mut extras = self.extras.get(&scan.id).into_iter().flatten();
                extras.any(|own| {
                    own.column == id
                        && own.index.columns.iter().all(is_grouped)
                        && self.queries.get(&id) == Some(&own.query)
                })
            })
    }

    /// Whether an expression is a text score.
    pub(super) fn is_score(&self, e: &Expr) -> bool {
        e.data_type() == DataType::Float8
            && match e {
                Expr::Column { id, .. } => self.queries.contains_key(id),
                other => deferred(other).is_some(),
            }
    }

    /// If `e` is a text score, returns an expression that counts the scored words of its query.
    pub(super) fn scored_words(&self, e: &Expr) -> Option<Expr> {
        let (id, query) = match e {
            Expr::Column { id, .. } => (*id, self.queries.get(id)?),
            other => deferred(other)?,
        };
        let syntax = self.syntaxes.get(&id)?;
        let mut arguments = vec![query.clone(), Expr::bool(syntax.function.is_web)];
        arguments.extend(definition(&syntax.table, &syntax.index));
        Some(super::record::call(
            &SCORED_WORDS,
            arguments,
            DataType::Float8,
        ))
    }

    /// Adds the searches to the scans of `rel`, and carries their columns to the operators that use them.
    pub(super) fn attach(&self, rel: &mut Rel) {
        if self.extras.is_empty() {
            return;
        }
        rel.scans_mut(&mut |scan| {
            if let Some(wanted) = self.extras.get(&scan.id) {
                scan.extras.clone_from(wanted);
            }
        });
        self.widen(rel);
        rel.expose_where_used(&Vec::from_iter(self.queries.keys().copied()), true);
    }

    /// Makes the searches that `e` refers to visible above `rel`.
    pub(super) fn expose_for(&self, e: &Expr, rel: &mut Rel) {
        for id in self.queries.keys() {
            if let Some(column) = columns_used(e).into_iter().find(|own| own.0 == *id) {
                rel.expose(column, true);
            }
        }
    }

    /// Adds the columns of searches to the unions and the shared CTEs of a tree.
    fn widen(&self, rel: &mut Rel) {
        rel.inputs_mut()
            .into_iter()
            .for_each(|input| self.widen(input));
        for_subqueries(rel, &mut |subquery| self.widen(&mut subquery.rel));
        if let Rel::Materialized { cte, input } = rel
            && let Some(known) = self.shared.get(cte)
        {
            known.widen(input);
        }
        if let Rel::SetOperation {
            left,
            right,
            columns,
            all,
            ..
        } = rel
            && let Some((at, _)) = columns.first().and_then(|(id, _)| self.branches(*id))
        {
            let union = &self.unions[at];
            let width = union.columns.len() + union.added.len();
            if columns.len() == width && left.columns().len() == width {
                return;
            }
            columns.truncate(union.columns.len());
            let compared = columns.clone();
            columns.extend(union.added.iter().map(|(own, _)| *own));
            for (side, branch) in [left, right].into_iter().enumerate() {
                let own = branch.columns().into_iter().take(union.columns.len());
                let own = own.map(|(id, of)| (id, Expr::column(id, of)));
                let added = union
                    .added
                    .iter()
                    .map(|((id, of), sides)| (*id, Expr::column(sides[side], *of)));
                **branch = Rel::Project {
                    expressions: own.chain(added).collect(),
                    input: branch.clone(),
                };
            }
            // The searches must not tell equal rows apart.
            if !*all && !union.added.is_empty() {
                *all = true;
                *rel = rel.clone().grouped_by(&compared);
            }
        }
    }
}

/// Binds a call of a search function on the relation or column `target`.
pub(super) fn call(
    binder: &mut Binder<'_>,
    function: &'static TextFunction,
    target: &ast::Expr,
    query: &ast::Expr,
) -> Result<Expr> {
    let (relation, column) = target_of(binder, target)?;
    let query = binder.expr(query)?;
    let query = binder.coerce(query, TEXT)?;
    if query.is_volatile() {
        let what = format!(
            "{} with a query that calls a volatile function",
            function.name
        );
        return Err(Failure::unsupported(what).with_hint("Pass the query as a parameter."));
    }
    let (call, returns) = if function.is_score {
        (&DEFERRED_SCORE, DataType::Float8)
    } else {
        (&DEFERRED_MATCH, DataType::Bool)
    };
    let is_deferred = query.any(|e| {
        matches!(
            e,
            Expr::Column { .. } | Expr::Subquery(_) | Expr::Routine { .. } | Expr::Volatile { .. }
        )
    });
    let search = Search {
        function,
        query,
        returns,
        is_of_column: column.is_some(),
        is_deferred,
    };
    let id = match (&relation.scan, column) {
        (Some(scan), Some(column)) => search.of_scan(binder, scan, &[column]),
        (Some(scan), None) => super::mask::guard::check_text_search(binder, scan)
            .and_then(|()| search.of_scan(binder, scan, &scan.columns)),
        (None, _) => {
            let shown = relation
                .columns
                .iter()
                .map(|own| underlying(binder, own.id));
            let shown = Vec::from_iter(shown.filter(|id| column.is_none_or(|only| only == *id)));
            search.of_derived(binder, &relation.name, &shown)
        }
    };
    let id = id.map_err(|failure| binder.at(failure, target.start()))?;
    let target = relation.columns.first().map(|first| (first.id, id));
    binder.statement.searches.targets.extend(target);
    let mut local = binder
        .levels
        .scopes
        .last()
        .into_iter()
        .flat_map(|scope| &scope.relations);
    let outer = !local.any(|own| own.name == relation.name);
    let column = Expr::Column {
        id,
        data_type: returns,
        outer,
    };
    Ok(if is_deferred {
        Expr::Call {
            function: call,
            arguments: vec![column, search.query],
            returns,
        }
    } else {
        column
    })
}

/// Returns the full-text index over some of the columns `shown`. It is the oldest, so that a new or renamed index does not
/// change what a view finds.
fn index_within<'s>(scan: &'s Scan, shown: &[ColumnId]) -> Option<&'s Arc<Index>> {
    let is_shown = |at: &usize| shown.contains(&scan.columns[*at]);
    text_indexes(scan)
        .filter(|index| index.columns.iter().all(is_shown))
        .min_by_key(|index| index.id.0)
}

impl Search {
    /// Adds the search to a scan, and returns its column.
    fn of_scan(
        &self,
        binder: &mut Binder<'_>,
        scan: &Scan,
        shown: &[ColumnId],
    ) -> Result<ColumnId> {
        let index = index_within(scan, shown).ok_or_else(|| self.missing_index(scan, shown))?;
        callers::need_index(binder, &scan.collection, Some(index.id));
        let is_secret =
            self.function.is_score && super::end_user::reads_hidden_rows(binder, &scan.collection);
        let (statement, table) = (&mut binder.statement, &scan.collection);
        // The name of a table stands for its declared columns, but an expression can also read its documents.
        let has_expression = index
            .columns
            .iter()
            .any(|at| table.shown().all(|(own, _)| own != *at));
        if let Some(document) = table.document().filter(|_| has_expression) {
            statement.permissions.names(scan.columns[document]);
        }
        let counted = statement
            .searches
            .counted
            .get(&scan.id)
            .filter(|_| self.function.is_score);
        let counted = counted
            .cloned()
            .transpose()
            .map_err(|why| Failure::unsupported(format!("a text score {why}")))?;
        // Statistics would tell about the words of hidden rows. Only a barrier says reliably which rows are shown (S1).
        let counted = counted.or_else(|| is_secret.then(|| Expr::bool(false)));
        let mut known = statement
            .searches
            .extras
            .get(&scan.id)
            .into_iter()
            .flatten();
        if let Some(same) = known.find(|own| {
            own.function == self.function
                && own.index.id == index.id
                && own.counted == counted
                && statement.searches.queries.get(&own.column) == Some(&self.query)
        }) {
            return Ok(same.column);
        }
        // Each score has a copy of the barrier's condition, which can contain further scores.
        let copied = counted.as_ref().map_or(0, expression_size);
        let column = statement.column_id();
        let extra = Extra {
            column,
            index: index.clone(),
            function: self.function,
            query: if self.is_deferred {
                Expr::Constant(Value::Null, TEXT)
            } else {
                self.query.clone()
            },
            on_column: self.is_of_column.then(|| index.columns[0]),
            counted,
            partitions: None,
        };
        statement
            .searches
            .extras
            .entry(scan.id)
            .or_default()
            .push(extra);
        statement
            .searches
            .queries
            .insert(column, self.query.clone());
        if self.function.is_score {
            let syntax = Syntax {
                function: self.function,
                table: table.clone(),
                index: index.clone(),
            };
            statement.searches.syntaxes.insert(column, syntax);
        }
        binder.count_expressions(copied)?;
        Ok(column)
    }

    /// Adds the search to the table behind the columns `shown` of the view or subquery `name`, and returns its column.
    fn of_derived(
        &self,
        binder: &mut Binder<'_>,
        name: &str,
        shown: &[ColumnId],
    ) -> Result<ColumnId> {
        let (searches, function) = (&binder.statement.searches, self.function.name);
        let scans = searches
            .inner
            .values()
            .filter(|(scan, _)| index_within(scan, shown).is_some());
        let scans = Vec::from_iter(scans.cloned());
        let branches = Vec::from_iter(shown.iter().filter_map(|id| searches.branches(*id)));
        let (id, read) = match (&scans[..], branches.first()) {
            ([(scan, true)], _) => {
                let indexed = index_within(scan, shown)
                    .into_iter()
                    .flat_map(|index| index.columns.iter());
                (
                    self.of_scan(binder, scan, shown)?,
                    Vec::from_iter(indexed.map(|at| scan.columns[*at])),
                )
            }
            ([_], _) => {
                let what = format!(
                    "{function} above grouping sets, INTERSECT ALL, EXCEPT ALL or an ASOF JOIN"
                );
                return Err(Failure::unsupported(what).with_hint("Search inside the subquery."));
            }
            ([], None) => {
                let message = format!("\"{name}\" does not return the columns of a fulltext index");
                return Err(Failure::new(SqlState::WrongObjectType, message).with_hint(
                    "A view or a subquery must return all columns of the index unchanged.",
                ));
            }
            ([], Some((union, _))) if branches.iter().all(|(own, _)| own == union) => {
                let read = Vec::from_iter(
                    shown
                        .iter()
                        .copied()
                        .filter(|id| searches.branches(*id).is_some()),
                );
                let kind = searches.unions[*union].kind;
                let [left, right] =
                    [0, 1].map(|side| Vec::from_iter(branches.iter().map(|(_, own)| own[side])));
                let mut id = self.of_derived(binder, name, &left)?;
                if kind == SetKind::Union {
                    let sides = [id, self.of_derived(binder, name, &right)?];
                    id = self.of_union(binder, *union, sides);
                }
                (id, read)
            }
            _ => {
                let message = format!("\"{name}\" has the fulltext indexes of several tables");
                return Err(Failure::new(SqlState::AmbiguousColumn, message)
                    .with_hint("Name a column instead."));
            }
        };
        shared::note_search(binder, self, name, &read)?;
        Ok(id)
    }

    /// Returns the column of a union that unites the searches of its two branches.
    fn of_union(&self, binder: &mut Binder<'_>, union: usize, sides: [ColumnId; 2]) -> ColumnId {
        let (id, searches) = (binder.column_id(), &mut binder.statement.searches);
        let added = &mut searches.unions[union].added;
        if let Some((known, _)) = added.iter().find(|(_, own)| *own == sides) {
            return known.0;
        }
        added.push(((id, self.returns), sides));
        searches.queries.insert(id, self.query.clone());
        if let Some(syntax) = searches.syntaxes.get(&sides[0]).cloned() {
            searches.syntaxes.insert(id, syntax);
        }
        id
    }

    fn missing_index(&self, scan: &Scan, shown: &[ColumnId]) -> Failure {
        let columns = scan.collection.shown().filter(|(at, own)| {
            if self.is_of_column {
                shown.contains(&scan.columns[*at])
            } else {
                matches!(own.data_type, DataType::Text(_))
            }
        });
        let columns = Vec::from_iter(columns.map(|(_, own)| own.name.as_str())).join(", ");
        let (name, table) = (self.function.name, &scan.collection.name);
        let message = format!("{name} needs a fulltext index on \"{table}\"");
        // reason: the hint is shown to the user and never parsed.
        let hint = format!("CREATE INDEX ON {table} USING fulltext ({columns})");
        Failure::new(SqlState::UndefinedObject, message).with_hint(hint)
    }
}

/// Returns the table column that a column of a written view stands for, and any other column itself.
fn underlying(binder: &Binder<'_>, id: ColumnId) -> ColumnId {
    match binder.statement.columns.merged_values.get(&id) {
        Some(Expr::Column { id, .. }) => *id,
        _ => id,
    }
}

/// Returns the relation that a search names, and the column if it names one.
fn target_of(
    binder: &mut Binder<'_>,
    target: &ast::Expr,
) -> Result<(NamedRelation, Option<ColumnId>)> {
    if let ast::Expr::Identifier(ident) = target
        && let Some(relation) = binder.relation_in_scope(None, &fold_case(ident)).cloned()
    {
        binder.statement.permissions.names_all(&relation.columns);
        return Ok((relation, None));
    }
    let searched = binder.expr(target)?;
    binder
        .statement
        .permissions
        .masked
        .refuse(&searched, "A text search")?;
    if let Expr::Column { id, .. } = searched {
        let mut relations = binder
            .levels
            .scopes
            .iter()
            .rev()
            .flat_map(|scope| &scope.relations);
        if let Some(owner) = relations.find(|own| {
            own.columns
                .iter()
                .any(|column| underlying(binder, column.id) == id)
        }) {
            return Ok((owner.clone(), Some(id)));
        }
    }
    let message = "the first argument must name a relation or one of its columns";
    Err(binder.at(
        Failure::new(SqlState::WrongObjectType, message),
        target.start(),
    ))
}
