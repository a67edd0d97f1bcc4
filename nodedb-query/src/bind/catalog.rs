//! Functions that the binder answers, or whose arguments it completes, from the catalog and the session.
//!
//! The others are in [`nodedb_expr::function::catalog`].

use std::sync::Arc;

use nodedb_expr::catalog::Registry;
use nodedb_expr::catalog::lookup::SharedLookup;
use nodedb_expr::expr::Expr;
use nodedb_expr::function::resolve::undefined;
use nodedb_expr::function::{Function, Kernel, array};
use nodedb_expr::name::{PG_CATALOG, no_relation, qualified, relation_name};
use nodedb_types::name::{OWN_TEMPORARY, PUBLIC};
use nodedb_types::{DataType, Failure, RelationName, Result, SqlState, Value};
use sqlparser::ast;
use sqlparser::tokenizer::Span;

use super::{Binder, type_of};
use crate::catalog_tables as tables;

const TEXT: DataType = DataType::Text(None);

impl Binder<'_> {
    /// Binds a call of a function that looks up a catalog object by OID. Returns `None` for other functions.
    pub(super) fn catalog_call(
        &mut self,
        name: &str,
        arguments: &[&ast::Expr],
    ) -> Result<Option<Expr>> {
        let call = self.looked_up(name, arguments)?;
        self.statement.has_passing_constants |= call.is_some();
        Ok(call)
    }

    fn looked_up(&mut self, name: &str, arguments: &[&ast::Expr]) -> Result<Option<Expr>> {
        match name {
            "pg_statistics_obj_is_visible"
            | "pg_opclass_is_visible"
            | "pg_operator_is_visible"
            | "pg_collation_is_visible" => {
                self.constant_for(arguments, Value::Bool(true), DataType::Bool)
            }
            // Expressions are kept as text.
            "pg_get_expr" => {
                let Some(first) = arguments.first() else {
                    return Ok(None);
                };
                let kept = self.expr(first)?;
                self.coerce(kept, TEXT).map(Some)
            }
            "pg_get_statisticsobjdef"
            | "pg_get_statisticsobjdef_columns"
            | "pg_tablespace_location" => self.constant_for(arguments, Value::Null, TEXT),
            // Files hold rows of all collections, so bytes are not known of one: NULL, as of an
            // object that there is not.
            "pg_relation_size"
            | "pg_total_relation_size"
            | "pg_table_size"
            | "pg_indexes_size"
            | "pg_database_size" => self.constant_for(arguments, Value::Null, DataType::Int8),
            "current_schema" if arguments.is_empty() => Ok(Some(self.current_schema())),
            "pg_is_in_recovery" if arguments.is_empty() => Ok(Some(self.is_in_recovery())),
            "current_schemas" => self.current_schemas(arguments),
            "current_setting" => self.current_setting(arguments),
            "pg_client_encoding" if arguments.is_empty() => {
                let name =
                    ast::Expr::value(ast::Value::SingleQuotedString("client_encoding".to_owned()));
                self.current_setting(&[&name])
            }
            "nextval" | "currval" | "setval" => self.sequence_call(name, arguments),

            "pg_has_role"
            | "has_table_privilege"
            | "has_any_column_privilege"
            | "has_column_privilege"
            | "has_sequence_privilege"
            | "has_function_privilege"
            | "has_schema_privilege"
            | "has_database_privilege" => self.privilege_call(name, arguments).map(Some),
            "to_regclass" | "to_regtype" | "to_regnamespace" | "to_regrole" | "to_regproc"
            | "to_regprocedure" => {
                let (Some(registry), [e]) = (Registry::named(&name[3..]), arguments) else {
                    return Ok(None);
                };
                let bound = self.expr(e)?;
                self.looked_up_as(bound, registry, false).map(Some)
            }
            _ => Ok(None),
        }
    }

    /// The arguments are bound, for their errors and parameters, and a constant stands for the call.
    fn constant_for(
        &mut self,
        arguments: &[&ast::Expr],
        value: Value,
        data_type: DataType,
    ) -> Result<Option<Expr>> {
        for e in arguments {
            self.typed(e)?;
        }
        Ok(Some(Expr::Constant(value, data_type)))
    }

    /// A setting of the session: its function is given all of them.
    fn current_setting(&mut self, arguments: &[&ast::Expr]) -> Result<Option<Expr>> {
        let (name, missing_ok) = match arguments {
            [name] => (self.expr(name)?, Expr::bool(false)),
            [name, missing_ok] => (self.expr(name)?, self.expr(missing_ok)?),
            _ => return Err(undefined("current_setting", &[])),
        };
        self.statement.reads_catalog = true;
        let settings = self.context.catalog.settings().into_iter();
        let pairs =
            settings.flat_map(|setting| [setting.name.into_owned(), setting.value.into_owned()]);
        let pairs: Vec<String> = pairs.collect();
        let all = Expr::Constant(pairs.into(), array::TEXTS);
        let arguments = vec![name, missing_ok, all];
        self.call("current_setting", arguments, Span::empty())
            .map(Some)
    }

    /// Whether the session runs on a follower.
    fn is_in_recovery(&mut self) -> Expr {
        self.statement.reads_catalog = true;
        let mut settings = self.context.catalog.settings().into_iter();
        Expr::bool(
            settings.any(|setting| setting.name == "in_hot_standby" && setting.value == "on"),
        )
    }

    /// A function of privileges: texts and numbers name roles and objects.
    fn privilege_call(&mut self, name: &str, arguments: &[&ast::Expr]) -> Result<Expr> {
        let bound = arguments.iter().map(|e| self.expr(e));
        let bound = bound.collect::<Result<Vec<_>>>()?;
        let types: Vec<Option<DataType>> = bound.iter().map(type_of).collect();
        let named = bound.into_iter().zip(&types).map(|(e, data_type)| {
            let to = match data_type {
                None | Some(DataType::Text(_)) => TEXT,
                Some(DataType::Int2 | DataType::Int4 | DataType::Int8) => DataType::Int8,
                Some(_) => return Err(undefined(name, &types)),
            };
            self.coerce(e, to)
        });
        let named = named.collect::<Result<Vec<_>>>()?;
        self.call(name, named, Span::empty())
    }

    /// Returns the catalog lookup that `function` needs when it runs, or `None` if it does not read the catalog.
    pub(super) fn access_lookup(&mut self, function: &Function) -> Option<SharedLookup> {
        let Kernel::Access(_) = function.kernel else {
            return None;
        };
        self.statement.reads_catalog = true;
        Some(Arc::new(Box::new(self.context.lookup())))
    }

    /// Resolves a literal, either a relation name or a number, to the relation's OID. `position` is the literal's position
    /// in the statement.
    ///
    /// A view, a policy or a routine that is being defined gets a dependency on the relation.
    pub(super) fn relation_oid(&mut self, text: &str, position: u32) -> Result<i64> {
        let (oid, name) = self.named_relation(text, position)?;
        let is_in_routine = self
            .definition
            .resolver()
            .is_some_and(|own| own.qualifies_public);
        if let Some(name) = name.filter(|_| self.definition.is_view() || is_in_routine) {
            self.depend_on(name);
        }
        Ok(oid)
    }

    /// Resolves a relation name or a number to an OID. Also returns the relation's name, unless the text is a number.
    pub(super) fn named_relation(
        &self,
        text: &str,
        position: u32,
    ) -> Result<(i64, Option<RelationName>)> {
        if let Ok(oid) = text.trim().parse() {
            return Ok((oid, None));
        }
        let find = || {
            let (schema, name) = relation_name(text)?;
            self.check_schema(schema.as_deref())?;
            let oid_of = |name: &RelationName| tables::relation_oid(&self.context.catalog, name);
            let exists = |name: &RelationName| oid_of(name).is_some();
            let mut wanted =
                tables::find_relation(&self.source.path, schema.as_deref(), &name, exists);
            if schema.is_none() && !exists(&wanted) {
                wanted = RelationName::new(PG_CATALOG, name);
            }
            let own = [PUBLIC, PG_CATALOG].contains(&wanted.schema());
            if self.definition.is_view() && schema.is_none() && !own {
                return Err(Failure::unsupported(
                    "an unqualified name in a string literal of a view",
                )
                .with_hint(format!("Write '{}'.", qualified(&wanted))));
            }
            oid_of(&wanted)
                .map(|oid| (oid, Some(wanted)))
                .ok_or_else(|| no_relation(text))
        };
        find().map_err(|failure| match position {
            0 => failure,
            position => failure.at(position),
        })
    }

    /// The schemas in which names are looked up, of those that exist. `implicit`: also those that the setting
    /// does not name.
    fn schemas(&self, implicit: bool) -> Vec<String> {
        let known = tables::namespace_names(&self.context.catalog);
        let own = self.source.path.temporary.as_deref();
        let is_named = |wanted: &str| {
            self.source
                .path
                .schemas
                .iter()
                .any(|name| **name == *wanted)
        };
        let mut schemas: Vec<String> = Vec::new();
        if implicit {
            schemas.extend(own.filter(|_| !is_named(OWN_TEMPORARY)).map(str::to_owned));
            if !is_named(PG_CATALOG) {
                schemas.push(PG_CATALOG.to_owned());
            }
        }
        for name in &self.source.path.schemas {
            let found = match &**name {
                OWN_TEMPORARY => own,
                name => known.iter().any(|(_, known)| known == name).then_some(name),
            };
            if let Some(name) = found.filter(|name| !schemas.iter().any(|seen| seen == name)) {
                schemas.push(name.to_owned());
            }
        }
        schemas
    }

    /// The first schema of the search path that exists.
    pub(super) fn current_schema(&mut self) -> Expr {
        self.statement.has_passing_constants = true;
        let first = self.schemas(false).into_iter().next();
        Expr::Constant(first.map_or(Value::Null, Value::Text), TEXT)
    }

    fn current_schemas(&mut self, arguments: &[&ast::Expr]) -> Result<Option<Expr>> {
        let [implicit] = arguments else {
            return Ok(None);
        };
        let implicit = self.expr(implicit)?;
        let implicit = self.coerce(implicit, DataType::Bool)?;
        let schemas = |implicit| Expr::Constant(self.schemas(implicit).into(), array::TEXTS);
        Ok(Some(Expr::Case {
            branches: vec![(implicit, schemas(true))],
            otherwise: Box::new(schemas(false)),
            data_type: array::TEXTS,
        }))
    }

    /// 3F000 for a schema that there is not.
    fn check_schema(&self, schema: Option<&str>) -> Result<()> {
        let known = tables::namespace_names(&self.context.catalog);
        match schema {
            Some(name) if name != OWN_TEMPORARY && !known.iter().any(|(_, k)| k == name) => {
                Err(Failure::new(
                    SqlState::InvalidSchemaName,
                    format!("schema \"{name}\" does not exist"),
                ))
            }
            _ => Ok(()),
        }
    }
}
