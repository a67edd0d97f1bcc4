//! Relations that a statement names: tables, views, sequences, and the tables of the system.

use std::sync::Arc;

use nodedb_expr::catalog::{VirtualTable, similar};
use nodedb_expr::extension::POSTGIS;
use nodedb_expr::name::{PG_CATALOG, name_parts, schema_and_name};
use nodedb_expr::rel::{ColumnId, Rel, Scan, VirtualRef};
use nodedb_expr::routine::is_listing;
use nodedb_types::access::PolicyCommand;
use nodedb_types::schema::IndexState;
use nodedb_types::{Collection, Failure, RelationName, Result, SqlState};
use sqlparser::ast;
use sqlparser::tokenizer::Span;

use super::from::named;
use super::name::{NamedColumn, NamedRelation, fold_case};
use super::permit::Relation;
use super::routine::statement;
use super::{
    Binder, collation, define, history, lock, mask, partition, policy, resolve, system_column,
    variable, view,
};
use crate::catalog_tables;

impl Binder<'_> {
    pub(super) fn table(
        &mut self,
        name: &ast::ObjectName,
        alias: Option<&ast::TableAlias>,
    ) -> Result<(Rel, NamedRelation)> {
        self.table_or_only(name, alias, false)
    }

    /// Splits the name of a relation. Fails with 0A000 if it is in another database. A stored definition may still have the
    /// former name of its database.
    pub(super) fn local_name(
        &self,
        name: &ast::ObjectName,
    ) -> Result<(Option<String>, String, Span)> {
        if !self.source.path.is_of_definitions() {
            nodedb_sql::name::check_database(name, &self.context.session.database)?;
        }
        schema_and_name(name)
    }

    /// Binds a relation that is referenced by name. With `is_only` (`ONLY`), the partitions of a table are excluded.
    pub(super) fn table_or_only(
        &mut self,
        name: &ast::ObjectName,
        alias: Option<&ast::TableAlias>,
        is_only: bool,
    ) -> Result<(Rel, NamedRelation)> {
        let (schema, table, span) = self.local_name(name)?;
        if let [file] = name_parts(name)?[..]
            && file.quote_style == Some('\'')
        {
            return self.file(&file.value, alias).map_err(|f| self.at(f, span));
        }
        if schema.is_none()
            && let Some(at) = self.levels.ctes.iter().rposition(|c| c.name == table)
        {
            return self.cte(at, alias);
        }
        if schema.is_none()
            && let Some(found) = variable::transition_table(self, &table, alias)?
        {
            return Ok(found);
        }
        let relation = self.relation_name(schema.as_deref(), &table);
        if let Some(schema) = &schema {
            self.may_use(schema).map_err(|f| self.at(f, span))?;
        }
        if let Some(found) = self.system_relation(&relation, (name, alias))? {
            return Ok(found);
        }
        if let Some(collection) = self.context.catalog.collection(&relation) {
            self.check_populated(&collection)?;
            if let Some(versions) = history::implied_versions(self, &collection)? {
                return history::history_of(self, &collection, (name, alias), &versions);
            }
            let (mut rel, mut relation) = self.masked_collection(collection.clone(), alias)?;
            if let Rel::Scan(scan) = &mut rel {
                partition::add_partitions(self, scan, &mut relation, is_only)?;
            }
            resolve::note_relation(self, (name, alias), &collection.name, &mut relation)?;
            if let Some(scan) = &relation.scan {
                let table = Relation::Table(collection);
                self.hide_keys(&table, &scan.columns, &mut rel);
                self.reads(table, &scan.columns, false)?;
            }
            let rel = policy::seen(self, rel, PolicyCommand::Select)?;
            if let Some(scan) = relation
                .scan
                .as_ref()
                .filter(|_| self.statement.effects.locks_rows)
            {
                lock::note_lockable_table(self, scan)?;
            }
            return Ok((mask::read(self, rel, &mut relation)?, relation));
        }
        if let Some(view) = self.context.catalog.view(&relation) {
            let (mut rel, mut relation) =
                self.reading_view(&view, |binder| view::bind(binder, &view, alias))?;
            if self.statement.effects.locks_rows {
                lock::note_lockable_view(self, &view, &mut rel);
            }
            resolve::note_relation(self, (name, alias), &view.name, &mut relation)?;
            let columns: Vec<ColumnId> = relation.columns.iter().map(|c| c.id).collect();
            let view = Relation::View(view);
            self.hide_keys(&view, &columns, &mut rel);
            self.reads(view, &columns, false)?;
            return Ok((rel, relation));
        }
        if let Some(rows) = catalog_tables::sequence_table(&relation, &self.context.catalog) {
            self.may_read_sequence(&relation)?;
            view::depend_on(&mut self.source, relation.clone());
            return self.read_named(&relation, rows, (name, alias));
        }
        match alias.filter(|_| schema.is_none() && ["stream", "topic"].contains(&&*table)) {
            Some(alias) => self
                .stream_or_topic(&table, alias)
                .map_err(|f| self.at(f, span)),
            None => Err(self.at(self.no_table(name, &table), span)),
        }
    }

    /// A relation of `pg_catalog`, of `information_schema` or of an extension; `None` for any other name.
    pub(super) fn system_relation(
        &mut self,
        name: &RelationName,
        (written, alias): (&ast::ObjectName, Option<&ast::TableAlias>),
    ) -> Result<Option<(Rel, NamedRelation)>> {
        let (catalog, schema) = (&self.context.catalog, name.schema());
        if schema == PG_CATALOG
            && let Some(found) = catalog.system_table(name)
        {
            return policy::system_table(self, found, alias).map(Some);
        }
        let found = match catalog.virtual_table(schema, name) {
            None => catalog_tables::table(schema, name, &**catalog, || self.context.snapshot()),
            provided => provided,
        };
        match found {
            Some(rows) => self.read_named(name, rows, (written, alias)).map(Some),
            None if schema == PG_CATALOG && is_listing(name) => {
                self.built_in_relation(name, &[], alias).map(Some)
            }
            None => Ok(None),
        }
    }

    /// The rows of a catalog table or a sequence.
    fn read_named(
        &mut self,
        name: &RelationName,
        table: Arc<dyn VirtualTable>,
        (written, alias): (&ast::ObjectName, Option<&ast::TableAlias>),
    ) -> Result<(Rel, NamedRelation)> {
        // A definition that reads a relation of PostGIS depends on the extension.
        if POSTGIS.relations.contains(&&**name) {
            self.note_called(POSTGIS.id);
        }
        let found = VirtualRef {
            name: format!("{}.{name}", name.schema()),
            table,
        };
        let (rel, mut relation) = self.read_virtual(found, name.to_string(), alias)?;
        // Stored definitions find `pg_catalog` first.
        if name.schema() != PG_CATALOG {
            resolve::note_relation(self, (written, alias), name, &mut relation)?;
        }
        Ok((rel, relation))
    }

    /// `FROM STREAM s` or `FROM TOPIC t`, which is parsed as a table with an alias.
    fn stream_or_topic(
        &mut self,
        kind: &str,
        alias: &ast::TableAlias,
    ) -> Result<(Rel, NamedRelation)> {
        let name = fold_case(&alias.name);
        if self.definition.is_resolving() {
            // A table of that name could be created later, and would change the meaning.
            let failure =
                Failure::unsupported(format!("FROM {} in a definition", kind.to_uppercase()));
            return Err(failure
                .with_hint("Read a stream with ndb_stream('name'), and a topic by its name."));
        }
        if kind == "stream" {
            let name = ast::Expr::value(ast::Value::SingleQuotedString(name));
            let name = ast::FunctionArg::Unnamed(ast::FunctionArgExpr::Expr(name));
            return self.built_in_relation("ndb_stream", &[name], Some(alias));
        }
        let found = self
            .context
            .catalog
            .collection(&self.relation_name(None, &name));
        if !found.is_some_and(|table| table.is_topic()) {
            let message =
                format!("relation \"topic\" does not exist, and \"{name}\" is not a topic");
            return Err(Failure::new(SqlState::UndefinedTable, message));
        }
        self.table(&alias.name.clone().into(), Some(alias))
    }

    /// The rows of a function of `pg_catalog`.
    fn built_in_relation(
        &mut self,
        function: &str,
        arguments: &[ast::FunctionArg],
        alias: Option<&ast::TableAlias>,
    ) -> Result<(Rel, NamedRelation)> {
        let name =
            ast::ObjectName::from(vec![ast::Ident::new(PG_CATALOG), ast::Ident::new(function)]);
        let found = statement::routine_relation(self, &name, arguments, false, alias)?;
        found.ok_or_else(|| Failure::internal("a built-in function is missing"))
    }

    /// Fails with 55000 if a statement reads a materialized view that has no data. Definitions may name one.
    fn check_populated(&self, table: &Collection) -> Result<()> {
        let is_empty = table.materialized.as_ref().is_some_and(|m| !m.is_populated);
        let name = &table.name;
        let variables = self.statement.variables.in_scope.as_ref();
        let runs = self.statement.effects.is_statement
            && !variables.is_some_and(|own| own.is_only_checked);
        if is_empty && runs && !self.who().unrestricted_tables.contains(name) {
            let message = format!("materialized view \"{name}\" has not been populated");
            return Err(
                Failure::new(SqlState::ObjectNotInPrerequisiteState, message)
                    .with_hint("Use the REFRESH MATERIALIZED VIEW command."),
            );
        }
        Ok(())
    }

    fn read_virtual(
        &mut self,
        found: VirtualRef,
        name: String,
        alias: Option<&ast::TableAlias>,
    ) -> Result<(Rel, NamedRelation)> {
        super::end_user::check_virtual(self, &found.name)?;
        let own = found.name.strip_prefix("pg_catalog.");
        if own.is_some_and(catalog_tables::is_secret)
            && !self.who().is_superuser
            && !self.who().has_role(nodedb_types::RoleId::READ_ALL_DATA)
        {
            let message = format!("permission denied for table {name}");
            return Err(Failure::new(SqlState::InsufficientPrivilege, message));
        }
        self.statement.effects.shows.core_counters |=
            own.is_some_and(catalog_tables::has_core_counters);
        let columns: Vec<NamedColumn> = found
            .table
            .columns()
            .into_iter()
            .map(|c| NamedColumn {
                name: c.name,
                id: self.column_id(),
                data_type: c.data_type.unrounded(),
            })
            .collect();
        self.statement.relation_id()?;
        let oid = found.table.oid();
        let source = oid.or_else(|| {
            found
                .name
                .strip_prefix("pg_catalog.")
                .and_then(catalog_tables::system_oid)
        });
        for (at, (own, c)) in columns.iter().zip(found.table.columns()).enumerate() {
            self.statement.columns.declare(own.id, c.declared());
            if let Some(table) = source {
                self.statement.columns.note_source(own.id, table, at);
            }
        }
        self.statement.reads_catalog = true;
        self.statement.effects.shows.row_counts |=
            columns.iter().any(|column| column.name == "n_live_tup");
        self.statement.effects.shows.sizes |= matches!(
            own,
            Some("ndb_space" | "ndb_database_budgets" | "ndb_file_sets")
        );
        let schema = found
            .name
            .split_once('.')
            .map(|(schema, _)| schema.to_owned());
        let rel = Rel::Virtual {
            table: found,
            columns: columns.iter().map(|c| c.id).collect(),
        };
        let mut relation = named(name, columns, alias)?;
        relation.schema = schema.filter(|_| alias.is_none());
        if let Some(oid) = oid {
            relation.system = system_column::of_catalog(&mut self.statement, oid)?;
        }
        Ok((rel, relation))
    }

    /// The rows of files. Without an alias the relation has the name of the file without its ending.
    fn file(
        &mut self,
        path: &str,
        alias: Option<&ast::TableAlias>,
    ) -> Result<(Rel, NamedRelation)> {
        if !self.who().is_superuser {
            let message = "must be superuser to read files of the server";
            return Err(Failure::new(SqlState::InsufficientPrivilege, message));
        }
        self.may_open_files()?;
        // A body with a subquery is not inlined anyway, and the binder may have more privileges than its author (S2).
        let files = self
            .context
            .catalog
            .files()
            .filter(|_| !self.statement.routines.is_inlining());
        let files = files.ok_or_else(|| Failure::unsupported("reading files of the server"))?;
        let name = path.rsplit('/').next().unwrap_or(path);
        let found = VirtualRef {
            name: path.to_owned(),
            table: files.table(path)?,
        };
        let stem = name.split('.').next().unwrap_or(name).to_owned();
        self.read_virtual(found, stem, alias)
    }

    /// Resolves a name along the search path to a schema-qualified name. The relation need not exist.
    pub(super) fn relation_name(&self, schema: Option<&str>, name: &str) -> RelationName {
        catalog_tables::find_relation(&self.names(false), schema, name, |name| {
            self.context.catalog.has_relation(name)
        })
    }

    /// Builds the 42P01 error for an unknown relation, with a suggestion of a similar name.
    pub(super) fn no_table(&self, written: &ast::ObjectName, name: &str) -> Failure {
        let shown = name_parts(written).map_or_else(
            |_| written.to_string(),
            |parts| {
                parts
                    .iter()
                    .map(|p| p.value.as_str())
                    .collect::<Vec<_>>()
                    .join(".")
            },
        );
        let failure = Failure::new(
            SqlState::UndefinedTable,
            format!("relation \"{shown}\" does not exist"),
        );
        if super::end_user::is_restricted(self) {
            return failure;
        }
        let catalog = &self.context.catalog;
        let schema = schema_and_name(written)
            .ok()
            .and_then(|(schema, ..)| schema);
        let relation = self.relation_name(schema.as_deref(), name);
        if catalog
            .sequences()
            .iter()
            .any(|s| s.definition.name == relation)
        {
            let message = format!("cannot change sequence \"{name}\"");
            return Failure::new(SqlState::WrongObjectType, message);
        }
        if catalog.property_graph(&relation).is_some() {
            let message = format!("\"{name}\" is a property graph");
            return Failure::new(SqlState::WrongObjectType, message)
                .with_hint("Read it with GRAPH_TABLE or with a graph algorithm.");
        }
        if catalog.streams().iter().any(|stream| stream.name == name) {
            return failure.with_hint(format!(
                "To read the change stream of that name, use SELECT … FROM STREAM {shown}."
            ));
        }
        let collections = catalog.collections();
        match similar(name, collections.iter().map(|c| &*c.name)) {
            Some(near) => failure.with_hint(format!("Perhaps you meant \"{near}\".")),
            None => failure,
        }
    }

    /// Returns the columns of a table with fresh column ids, for another reference to it in the statement.
    pub(super) fn columns_of(&mut self, collection: &Collection) -> Vec<NamedColumn> {
        let table = nodedb_expr::oid::table_oid(collection);
        let named = |(at, c): (usize, &nodedb_types::schema::Column)| {
            let id = self.column_id();
            self.statement.columns.declare(id, c.declared());
            self.statement.columns.note_source(id, table, at);
            collation::declare(self, id, c.collation.as_ref());
            NamedColumn {
                name: c.name.clone(),
                id,
                data_type: c.data_type.unrounded(),
            }
        };
        collection.columns.iter().enumerate().map(named).collect()
    }

    /// Like [`Binder::collection`], for a table that the statement names. Its hidden columns are recorded, so the statement
    /// is refused if it reads one of them before [`mask::read`] or [`mask::written`] has replaced them.
    pub(super) fn masked_collection(
        &mut self,
        collection: Arc<Collection>,
        alias: Option<&ast::TableAlias>,
    ) -> Result<(Rel, NamedRelation)> {
        let (mut rel, mut relation) = self.collection(collection, alias)?;
        if let Rel::Scan(scan) = &mut rel {
            mask::hide(self, scan, &mut relation)?;
        }
        Ok((rel, relation))
    }

    /// A scan of a collection under the name that the statement gives it.
    pub(super) fn collection(
        &mut self,
        collection: Arc<Collection>,
        alias: Option<&ast::TableAlias>,
    ) -> Result<(Rel, NamedRelation)> {
        self.pin(&collection);
        self.note_owner(&collection.access, &collection.name);
        let (policies, who) = (&collection.policies, self.context.catalog.who());
        self.statement.effects.hides_rows |= policies.hold_for(&collection.access, &who);
        let mut indexes = self.context.catalog.indexes_of(&collection);
        indexes.retain(|index| is_for_scans(index));
        let columns = self.columns_of(&collection);
        let name = alias.map_or_else(|| collection.name.to_string(), |a| fold_case(&a.name));
        let mut scan = Scan {
            id: self.statement.relation_id()?,
            name,
            columns: columns.iter().map(|c| c.id).collect(),
            identity: std::array::from_fn(|_| self.column_id()),
            indexes: indexes.into(),
            extras: Vec::new(),
            computed: Vec::new(),
            shards: None,
            allowed: None,
            is_fenced: false,
            hints: super::statistics::hints(self.context, &self.statement.effects, &collection),
            partitions: None,
            collection: collection.clone(),
        };
        let width = view::width_in_view(&mut self.source, &collection.name, columns.len());
        let shown = collection.shown().filter(|(at, _)| *at < width);
        let shown = shown.map(|(at, _)| columns[at].clone());
        let mut relation = named(collection.name.to_string(), shown.collect(), alias)?;
        relation.schema = alias.is_none().then(|| collection.name.schema().to_owned());
        relation.document = collection.document().map(|at| columns[at].id);
        // Names in index expressions are not part of the text that is bound.
        let resolutions = self.definition.take_resolutions();
        scan.computed = define::computed_of(self, &collection, &columns)?;
        self.definition.restore_resolutions(resolutions);
        relation.scan = Some(Arc::new(scan.clone()));
        Ok((Rel::Scan(scan), relation))
    }
}

/// Whether an index is visible to scans. An invalid full-text index is visible too, because it defines what a text search
/// means. As a result, a view or policy that uses such a search still binds, and fails only during planning.
pub(super) fn is_for_scans(index: &nodedb_types::Index) -> bool {
    match index.state {
        IndexState::WriteOnly => false,
        IndexState::Public => true,
        IndexState::Invalid => index.method == "fulltext",
    }
}
