//! Views: queries that are bound wherever they are named.

use std::collections::BTreeMap;
use std::sync::Arc;

use nodedb_types::name::PUBLIC;
use nodedb_types::schema::View;
use nodedb_types::{CollectionId, DataType, Failure, RelationName, Result, SqlState};
use sqlparser::ast;
use sqlparser::tokenizer::{Location, Span};

use super::from::named;
use super::name::{NamedColumn, NamedRelation, Scope};
use super::{BindContext, Binder, Query};
use crate::catalog_tables::{PG_CATALOG, qualified, quoted};
use crate::rel::Rel;

/// A view of a query; its id is still to be drawn. `names`: those given for its first columns.
/// Fails with 42701 when two columns have one name.
pub fn view_of(
    name: RelationName,
    query: &str,
    names: &[String],
    context: &BindContext<'_>,
) -> Result<View> {
    let mut binder = Binder::new(context, &[]);
    binder.defines_view = true;
    let bound = binder.query(&context.catalog.query(query)?)?;
    let bound = binder.show_names(bound)?;
    if !binder.parameters.is_empty() {
        let message = "there is no parameter $1";
        return Err(Failure::new(SqlState::UndefinedParameter, message));
    }
    if names.len() > bound.columns.len() {
        let message = "CREATE VIEW specifies more column names than columns";
        return Err(Failure::new(SqlState::SyntaxError, message));
    }
    let mut columns: Vec<(String, DataType)> = Vec::new();
    for (at, (_, column)) in bound.columns.iter().enumerate() {
        let name = names.get(at).unwrap_or(&column.name);
        if columns.iter().any(|(known, _)| known == name) {
            let message = format!("column \"{name}\" specified more than once");
            return Err(Failure::new(SqlState::DuplicateColumn, message));
        }
        columns.push((name.clone(), column.data_type));
    }
    let exact = said_exactly(query, &binder.exact);
    // A `*` is stored as a list of names, so each of them must name one column.
    let mut again = Binder::new(context, &[]);
    again.defines_view = true;
    if let Err(failure) = again.query(&context.catalog.query(&exact)?)
        && failure.code() == SqlState::AmbiguousColumn
    {
        let what = "a view whose * stands for several columns of one name";
        return Err(Failure::unsupported(what).with_hint("Give these columns different names."));
    }
    Ok(View {
        id: CollectionId(0),
        name,
        query: exact,
        columns,
        reads: binder.reads,
        comments: Default::default(),
        access: Default::default(),
    })
}

/// What a view's text says more exactly than the statement did, by where that stood: the columns that a `*` is,
/// and the schemas of relations.
pub(super) type Exact = BTreeMap<Location, (Location, String)>;

/// A text that means the same for every reader, and whatever columns are added.
pub(super) fn said_exactly(text: &str, exact: &Exact) -> String {
    let byte = |at: &Location| -> usize {
        let before = text.split_inclusive('\n').take(at.line as usize - 1);
        let line = before.map(str::len).sum::<usize>();
        let characters = text[line..].chars().take(at.column as usize - 1);
        line + characters.map(char::len_utf8).sum::<usize>()
    };
    let (mut written, mut kept) = (String::new(), 0);
    for (from, (to, exact)) in exact {
        let (from, to) = (byte(from), byte(to));
        written.push_str(&text[kept..from]);
        // `TABLE t` is parsed as a query with a star.
        match text[from..to].eq_ignore_ascii_case("table") {
            true => written.push_str(&format!("SELECT {exact} FROM")),
            false => written.push_str(exact),
        }
        kept = to;
    }
    written + &text[kept..]
}

/// The types that a view's query gives now.
pub fn view_types(view: &Arc<View>, context: &BindContext<'_>) -> Result<Vec<DataType>> {
    let mut binder = Binder::new(context, &[]);
    binder.defines_view = true;
    let bound = binder.query_of_view(view)?;
    let bound = binder.show_names(bound)?;
    Ok(bound.columns.iter().map(|(_, c)| c.data_type).collect())
}

impl Binder<'_> {
    /// Remembers what a `*` stands for, so that a view has the same columns for good.
    pub(super) fn note_star(&mut self, span: Span, scope: &Scope, columns: &[NamedColumn]) {
        if self.view.is_some() || span.start.line == 0 {
            return;
        }
        let shown = columns.iter().map(|column| {
            let is_merged = scope.merged_columns().any(|merged| merged.id == column.id);
            let has = |r: &&NamedRelation| r.columns.iter().any(|c| c.id == column.id);
            let of = scope.relations.iter().find(has).filter(|_| !is_merged);
            match of.filter(|relation| !relation.name.is_empty()) {
                Some(of) => {
                    let relation = of.shown_beside(&scope.relations);
                    format!("{relation}.{}", quoted(&column.name))
                }
                None => quoted(&column.name),
            }
        });
        let shown: Vec<String> = shown.collect();
        self.exact.insert(span.start, (span.end, shown.join(", ")));
    }

    /// Remembers the schema of a relation that is named without one.
    pub(super) fn note_relation(&mut self, span: Span, name: &RelationName) {
        if self.view.is_none() && span.start.line > 0 && name.schema() != PUBLIC {
            self.exact.insert(span.start, (span.end, qualified(name)));
        }
    }

    /// A view's query sees nothing of the statement that names the view.
    pub(super) fn query_of_view(&mut self, view: &Arc<View>) -> Result<Query> {
        let query = self.context.catalog.query(&view.query)?;
        let ctes = std::mem::take(&mut self.ctes);
        let reads = std::mem::take(&mut self.reads);
        let path = std::mem::take(&mut self.path);
        let policy_reads = self.policy_reads.take();
        let around = self.view.replace(view.clone());
        let bound = self.nested(|binder| binder.seeing(0, |binder| binder.query(&query)));
        self.view = around;
        self.policy_reads = policy_reads;
        self.path = path;
        self.reads = reads;
        self.ctes = ctes;
        bound
    }

    pub(super) fn view(
        &mut self,
        view: &Arc<View>,
        alias: Option<&ast::TableAlias>,
    ) -> Result<(Rel, NamedRelation)> {
        self.relation_id()?;
        let width = self.width_in_view(&view.name, view.columns.len());
        let bound = self.query_of_view(view)?;
        if bound.columns.len() != view.columns.len() {
            let name = &view.name;
            return Err(Failure::internal(format!(
                "view \"{name}\" has other columns now"
            )));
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
        Ok((bound.rel, relation))
    }

    /// How many columns of a relation, which has `width`, the view or row policy knows that is bound.
    pub(super) fn width_in_view(&mut self, relation: &RelationName, width: usize) -> usize {
        let known = |reads: &[(RelationName, usize)]| {
            let mut reads = reads.iter();
            reads
                .find(|(name, _)| name == relation)
                .map(|(_, width)| *width)
        };
        // System tables cannot be dropped or changed.
        if known(&self.reads).is_none() && relation.schema() != PG_CATALOG {
            self.reads.push((relation.clone(), width));
        }
        let reads = match (&self.policy_reads, &self.view) {
            (Some(reads), _) => known(reads),
            (None, Some(view)) => known(&view.reads),
            (None, None) => None,
        };
        reads.unwrap_or(width)
    }
}
