//! Views: queries that are bound wherever they are named.

use std::sync::Arc;

use nodedb_expr::catalog::{ColumnSource, ResultColumn};
use nodedb_expr::name::PG_CATALOG;
use nodedb_expr::rel::{Query, Rel};
use nodedb_expr::user_type::Declared;
use nodedb_sql::parse;
use nodedb_sql::stored::stored_query;
use nodedb_types::schema::View;
use nodedb_types::view::ColumnDomain;
use nodedb_types::{CollectionId, Failure, RelationName, Result, SqlState};
use sqlparser::ast;

use super::from::named;
use super::incremental::{self, Incremental};
use super::name::{NamedColumn, NamedRelation};
use super::resolution::{self, view_resolutions};
use super::resolve::Resolver;
use super::state::Source;
use super::{Binder, style};
use crate::context::BindContext;

/// Builds a view from a query, with its names resolved. The view's id is not set yet. `names` are the explicit names of its
/// leading columns. Fails with 42701 if two columns have the same name.
pub fn view_of(
    name: RelationName,
    query: &ast::Query,
    names: &[String],
    context: &BindContext<'_>,
) -> Result<View> {
    for qualifies_from in [Some(1), None] {
        let mut binder = resolution::recording(context);
        binder.definition.begin().resolver = Some(Resolver::qualifying(qualifies_from));
        let columns = columns_of(&mut binder, query, names)?;
        stored_query(query)?;
        let view = Arc::new(View {
            uses: Default::default(),
            id: CollectionId(0),
            name: name.clone(),
            query: binder.definition.take_edits().text(query),
            domains: ColumnDomain::all(columns.iter().map(ResultColumn::stored_type)),
            collations: columns
                .iter()
                .zip(0..)
                .filter_map(|(own, at)| Some((at, own.collation.clone()?)))
                .collect(),
            columns: columns
                .iter()
                .map(|own| (own.name.clone(), own.stored_type().data_type))
                .collect(),
            defaults: Default::default(),
            reads: binder.source.reads,
            comments: Default::default(),
            access: Default::default(),
            options: Default::default(),
            triggers: Vec::new(),
        });
        if view_resolutions(&view, context).ok() == binder.definition.take_resolutions() {
            return Ok(Arc::unwrap_or_clone(view));
        }
    }
    // A `*` is stored as a list of names, so each of them must name one column.
    let what = "a view whose * stands for several columns of one name";
    Err(Failure::unsupported(what).with_hint("Give these columns different names."))
}

fn columns_of(
    binder: &mut Binder<'_>,
    query: &ast::Query,
    names: &[String],
) -> Result<Vec<ResultColumn>> {
    let bound = binder.query(query)?;
    binder.check_markers()?;
    if !binder.statement.parameters.types.is_empty() {
        let message = "there is no parameter $1";
        return Err(Failure::new(SqlState::UndefinedParameter, message));
    }
    if names.len() > bound.columns.len() {
        let message = "CREATE VIEW specifies more column names than columns";
        return Err(Failure::new(SqlState::SyntaxError, message));
    }
    let mut columns: Vec<ResultColumn> = Vec::new();
    for (at, (_, column)) in bound.columns.iter().enumerate() {
        let name = names.get(at).unwrap_or(&column.name);
        if columns.iter().any(|known| known.name == *name) {
            let message = format!("column \"{name}\" specified more than once");
            return Err(Failure::new(SqlState::DuplicateColumn, message));
        }
        super::check_column_type(name, column.data_type)?;
        columns.push(ResultColumn {
            name: name.clone(),
            ..column.clone()
        });
    }
    Ok(columns)
}

/// Binds a view's query against the current catalog, and returns the types of its columns.
pub fn view_types(view: &Arc<View>, context: &BindContext<'_>) -> Result<Vec<Declared>> {
    let mut binder = Binder::new(context, &[]);
    binder.definition.begin().is_view = true;
    let bound = query_of_view(&mut binder, view)?;
    Ok(bound.columns.iter().map(|(_, c)| c.stored_type()).collect())
}

/// Returns the table column that each column of a view shows unchanged. The list is empty if the view does not bind.
pub fn view_sources(view: &Arc<View>, context: &BindContext<'_>) -> Vec<ColumnSource> {
    let mut binder = Binder::new(context, &[]);
    binder.definition.begin().is_view = true;
    let bound = nodedb_types::budget::scope(|| query_of_view(&mut binder, view));
    let columns = bound.into_iter().flat_map(|query| query.columns);
    columns.map(|(_, column)| column.source).collect()
}

pub(super) fn query_of_view(binder: &mut Binder<'_>, view: &Arc<View>) -> Result<Query> {
    let query = parse::query(&view.query)?;
    in_view(binder, view, |binder| binder.query(&query))
}

/// Runs `bind` in the context of a view's query. Nothing from the statement that references the view is in scope.
pub(super) fn in_view<'a, T>(
    binder: &mut Binder<'a>,
    view: &Arc<View>,
    bind: impl FnOnce(&mut Binder<'a>) -> Result<T>,
) -> Result<T> {
    let ctes = std::mem::take(&mut binder.levels.ctes);
    let reads = std::mem::take(&mut binder.source.reads);
    let path = std::mem::take(&mut binder.source.path);
    let policy_reads = binder.source.policy_reads.take();
    let lends = usize::from(!view.options.is_invoker() && !view.access.is_owned_by(&binder.who()));
    binder.statement.effects.lending_views += lends;
    // The privileges may also be lent by a view around the barrier.
    let hides =
        binder.statement.effects.lending_views > 0 && super::end_user::is_barrier(binder, view);
    binder.statement.effects.hides_rows |= hides;
    binder.statement.effects.tests_hidden_rows |= hides;
    binder.statement.effects.hiding_views += usize::from(hides);
    binder.note_owner(&view.access, &view.name);
    binder
        .statement
        .effects
        .view
        .get_or_insert_with(|| view.name.clone());
    let around = binder.source.view.replace(view.clone());
    let was_in_definition = binder.source.is_in_definition;
    binder.source.is_in_definition |= super::end_user::is_barrier(binder, view);
    let authors = binder.source.policy_authors.len();
    if authors > 0 {
        binder.source.policy_authors.push(view.access.owner);
    }
    let bind = |binder: &mut Binder<'a>| binder.seeing(0, bind);
    let bound = style::existing(binder, |binder| binder.nested(bind));
    binder.source.view = around;
    binder.source.is_in_definition = was_in_definition;
    binder.source.policy_authors.truncate(authors);
    binder.statement.effects.lending_views -= lends;
    binder.statement.effects.hiding_views -= usize::from(hides);
    binder.source.policy_reads = policy_reads;
    binder.source.path = path;
    binder.source.reads = reads;
    binder.levels.ctes = ctes;
    bound
}

pub(super) fn bind(
    binder: &mut Binder<'_>,
    view: &Arc<View>,
    alias: Option<&ast::TableAlias>,
) -> Result<(Rel, NamedRelation)> {
    binder.statement.relation_id()?;
    let width = width_in_view(&mut binder.source, &view.name, view.columns.len());
    let masks = binder.statement.permissions.masked.count();
    let mut bound = query_of_view(binder, view)?;
    if *view.name == *Incremental::TOLERANT {
        bound = incremental::tolerant_query(binder, bound);
    }
    binder
        .statement
        .permissions
        .masked
        .check_view(binder.context, view, &bound.rel, masks)?;
    if bound.columns.len() != view.columns.len() {
        let name = &view.name;
        return Err(Failure::internal(format!(
            "view \"{name}\" has other columns now"
        )));
    }
    let oid = nodedb_expr::oid::collection_oid(view.id);
    for (at, (id, _)) in bound.columns.iter().enumerate().rev() {
        binder.statement.columns.note_source(*id, oid, at);
    }
    let columns = bound.columns.iter().zip(&view.columns);
    let columns = columns
        .take(width)
        .map(|((id, column), (name, _))| NamedColumn {
            name: name.clone(),
            id: *id,
            data_type: column.data_type,
        });
    let mut relation = named(view.name.to_string(), columns.collect(), alias)?;
    relation.schema = alias.is_none().then(|| view.name.schema().to_owned());
    // The views that the server builds have no id, and so no type.
    relation.view = (view.id.0 != 0).then(|| view.clone());
    Ok(if super::end_user::is_barrier(binder, view) {
        (super::end_user::behind_barrier(binder, bound.rel), relation)
    } else {
        (bound.rel, relation)
    })
}

/// Records that the definition being bound depends on a relation that it names but does not read, as in `nextval('s')`.
pub(super) fn depend_on(source: &mut Source, relation: RelationName) {
    let is_known = source.reads.iter().any(|(name, _)| *name == relation);
    if !is_known && relation.schema() != PG_CATALOG {
        source.reads.push((relation, 0));
    }
}

/// The width of a relation whose whole row a definition reads. It sees all columns, also those that are added later.
const ALL_COLUMNS: usize = u16::MAX as usize;

/// Records that the definition being bound reads the whole row of `relation`.
pub(super) fn read_whole_row(source: &mut Source, relation: &NamedRelation) {
    let mut all = source.reads.iter_mut();
    if let Some((_, width)) = all.find(|(name, _)| relation.source.as_ref() == Some(name)) {
        *width = ALL_COLUMNS;
    }
}

/// Returns how many columns of `relation` the view or row policy being bound can see. `width` is the relation's current
/// number of columns.
pub(super) fn width_in_view(source: &mut Source, relation: &RelationName, width: usize) -> usize {
    let known = |reads: &[(RelationName, usize)]| {
        let mut reads = reads.iter();
        reads
            .find(|(name, _)| name == relation)
            .map(|(_, width)| *width)
    };
    // System tables cannot be dropped or changed.
    match source.reads.iter_mut().find(|(name, _)| name == relation) {
        Some((_, known)) => *known = width.max(*known),
        None if relation.schema() != PG_CATALOG => source.reads.push((relation.clone(), width)),
        None => {}
    }
    let reads = match (&source.policy_reads, &source.view) {
        (Some(reads), _) => known(reads),
        (None, Some(view)) => known(&view.reads),
        (None, None) => None,
    };
    reads.unwrap_or(width)
}
