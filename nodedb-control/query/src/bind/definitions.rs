//! Connects the binder and the catalog's tables, which show what binding a stored definition finds.

use std::sync::Arc;

use nodedb_expr::catalog::ColumnSource;
use nodedb_expr::expr::fold::Preparation;
use nodedb_expr::routine::Routine;
use nodedb_planner::plan::Command;
use nodedb_types::access::Condition;
use nodedb_types::name::SearchPath;
use nodedb_types::schema::View;
use nodedb_types::trigger::Event;
use nodedb_types::{Collection, CollectionId, IndexId, RelationName, Result, Value, budget};
use sqlparser::ast;

use super::{Binder, CallSite, style};
use crate::catalog_tables::{DefinitionBinder, Lookup, ObjectLiteral, Snapshot};
use crate::context::BindContext;

impl BindContext<'_> {
    /// Returns the catalog snapshot together with the session's state. The rows of the system catalog tables are built from
    /// it.
    pub(super) fn snapshot(&self) -> Snapshot {
        Snapshot {
            catalog: self.catalog.clone(),
            session: self.session.clone(),
            binder: &Definitions,
        }
    }

    /// Returns a `Lookup` that finds catalog objects as this session sees them.
    pub fn lookup(&self) -> Lookup {
        Lookup::new(self.snapshot())
    }

    /// Returns the rows of `pg_get_publication_tables`, or `None` if there is no such publication.
    pub fn publication_tables(&self, name: &str) -> Option<Vec<Vec<Value>>> {
        crate::catalog_tables::publication_tables(&self.snapshot(), name)
    }

    /// Resolves a literal such as `'t'::regclass` from a stored definition to an OID. Returns `None` if the object does
    /// not exist.
    pub fn literal_oid(&self, literal: &ObjectLiteral) -> Option<i64> {
        literal.oid(&self.snapshot(), &Arc::default())
    }

    /// Fails if the session's search path does not find the object that a literal would name in a stored definition.
    pub fn check_literal(&self, literal: &ObjectLiteral) -> Result<()> {
        literal.check_found(&self.snapshot())
    }

    /// Returns a literal of the type of `old` that names the object `oid` with its schema. `None` if there is none.
    pub fn literal_naming(&self, old: &ObjectLiteral, oid: i64) -> Option<ObjectLiteral> {
        old.naming(oid, &self.snapshot())
    }

    /// Rewrites a literal such as `'t'::regclass` so that it keeps its meaning under another search path. `from` is the
    /// old path, and `to` is the new one. Returns `None` if the literal needs no change or names no object.
    pub fn respelled_literal(
        &self,
        literal: &ObjectLiteral,
        from: &Arc<SearchPath>,
        to: &Arc<SearchPath>,
    ) -> Option<ast::Expr> {
        literal.respelled(&self.snapshot(), from, to)
    }
}

fn context_of(snapshot: &Snapshot) -> BindContext<'_> {
    BindContext {
        catalog: snapshot.catalog.clone(),
        session: &snapshot.session,
        text: "",
    }
}

struct Definitions;

impl DefinitionBinder for Definitions {
    fn is_built_in(&self, name: &str) -> bool {
        super::is_built_in(name) && !super::is_fallback(name)
    }

    fn output_name(&self, e: &ast::Expr) -> String {
        super::output_name(e)
    }

    fn constant(&self, e: &ast::Expr, snapshot: &Snapshot) -> Option<Value> {
        let context = context_of(snapshot);
        let mut binder = Binder::new(&context, &[]);
        binder.source.is_stored = true;
        let bound = budget::scope(|| style::existing(&mut binder, |binder| binder.expr(e)));
        let mut preparation = Preparation::default();
        let fold = &mut |e| Ok::<_, !>(preparation.fold_node(e));
        let Ok(folded) = bound.ok()?.transform(fold);
        folded.constant().cloned()
    }

    fn qualified_view(&self, view: &View, snapshot: &Snapshot) -> Result<String> {
        CallSite::View(view).with_every_schema(&context_of(snapshot))
    }

    fn qualified_policy(
        &self,
        table: &Arc<Collection>,
        condition: &Condition,
        snapshot: &Snapshot,
    ) -> Result<String> {
        CallSite::Policy(table, condition).with_every_schema(&context_of(snapshot))
    }

    fn columns_of_view(&self, view: &View, snapshot: &Snapshot) -> Vec<(RelationName, String)> {
        CallSite::View(view).used_columns(&context_of(snapshot))
    }

    fn sources_of_view(&self, view: &Arc<View>, snapshot: &Snapshot) -> Vec<ColumnSource> {
        super::view::view_sources(view, &context_of(snapshot))
    }

    fn columns_of_body(
        &self,
        routine: &Arc<Routine>,
        snapshot: &Snapshot,
    ) -> Vec<(RelationName, String)> {
        CallSite::Body(routine).used_columns(&context_of(snapshot))
    }

    fn needed_indexes(
        &self,
        view: &View,
        snapshot: &Snapshot,
    ) -> Vec<(CollectionId, Option<IndexId>)> {
        CallSite::View(view).needed_indexes(&context_of(snapshot))
    }

    fn is_view_shadowed(&self, view: &Arc<View>, snapshot: &Snapshot) -> bool {
        super::is_view_shadowed(view, &context_of(snapshot))
    }

    fn is_policy_shadowed(
        &self,
        table: &Arc<Collection>,
        condition: &Condition,
        snapshot: &Snapshot,
    ) -> bool {
        super::is_policy_shadowed(table, condition, &context_of(snapshot))
    }

    fn updatable_columns(
        &self,
        view: &Arc<View>,
        event: Event,
        with_triggers: bool,
        snapshot: &Snapshot,
    ) -> Option<Vec<bool>> {
        let command = match event {
            Event::Insert => Command::Insert,
            Event::Update => Command::Update,
            _ => Command::Delete,
        };
        super::updatable_columns(view, command, with_triggers, &context_of(snapshot)).ok()
    }
}
