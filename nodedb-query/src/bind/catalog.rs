//! Catalog lookups: `pg_get_indexdef` and other functions whose values
//! are known once the catalog is.
//!
//! A lookup by a column becomes a CASE over the catalog's entries, so nothing below the binder needs
//! the catalog; a plan is bound anew when the catalog changes.

use std::collections::HashSet;
use std::sync::Arc;

use nodedb_types::name::{OWN_TEMPORARY, PUBLIC};
use nodedb_types::{DataType, Failure, RelationName, Result, SqlState, Value};
use sqlparser::ast;
use sqlparser::tokenizer::Span;

use super::{Binder, type_of};
use crate::catalog::Registry;
use crate::catalog_tables::{self as tables, AccessLookup};
use crate::expr::{CompareOp, Expr};
use crate::function::resolve::undefined;
use crate::function::{Function, Kernel, array};

const TEXT: DataType = DataType::Text(None);

impl Binder<'_> {
    /// A function that looks something up by OID.
    pub(super) fn catalog_call(
        &mut self,
        name: &str,
        arguments: &[&ast::Expr],
    ) -> Result<Option<Expr>> {
        let catalog = &self.context.catalog;
        let entries: Vec<(i64, Value)> = match name {
            "pg_get_indexdef" => tables::index_definitions(catalog),
            "pg_get_constraintdef" => tables::constraint_definitions(catalog),
            "pg_get_triggerdef" => {
                let is_true = |e: &&ast::Expr| matches!(e, ast::Expr::Value(e) if e.value == ast::Value::Boolean(true));
                tables::trigger_definitions(catalog, arguments.get(1).is_some_and(is_true))
            }
            "pg_get_viewdef" => tables::view_definitions(catalog),
            "pg_table_is_visible" => return self.is_visible(arguments),
            "pg_function_is_visible" => {
                let names = self.routine_names().into_iter();
                let entry = |name: tables::RoutineName| {
                    (
                        tables::routine_oid(&name.routine),
                        Value::Bool(name.is_visible),
                    )
                };
                names.map(entry).collect()
            }
            "pg_type_is_visible" if let [oid] = arguments => {
                let oid = self.expr(oid)?;
                return self.is_type_visible(oid).map(Some);
            }
            "format_type" if let [oid, modifier] = arguments => {
                let (oid, modifier) = (self.expr(oid)?, self.expr(modifier)?);
                return self.format_type(oid, modifier).map(Some);
            }
            "pg_opclass_is_visible" | "pg_operator_is_visible" | "pg_collation_is_visible" => {
                return self.constant_for(arguments, Value::Bool(true), DataType::Bool);
            }
            // Expressions are kept as text.
            "pg_get_expr" => {
                let Some(first) = arguments.first() else {
                    return Ok(None);
                };
                let kept = self.expr(first)?;
                return self.coerce(kept, TEXT).map(Some);
            }
            "obj_description" | "col_description" => return self.description(name, arguments),
            "shobj_description"
            | "pg_get_ruledef"
            | "pg_get_statisticsobjdef_columns"
            | "pg_get_partkeydef"
            | "pg_get_partition_constraintdef"
            | "pg_tablespace_location" => {
                return self.constant_for(arguments, Value::Null, TEXT);
            }
            // Files hold rows of all collections, so bytes are not known of one: NULL, as of an
            // object that there is not.
            "pg_relation_size"
            | "pg_total_relation_size"
            | "pg_table_size"
            | "pg_indexes_size"
            | "pg_database_size" => {
                return self.constant_for(arguments, Value::Null, DataType::Int8);
            }
            "current_schema" if arguments.is_empty() => return Ok(Some(self.current_schema())),
            "pg_is_in_recovery" if arguments.is_empty() => return Ok(Some(self.is_in_recovery())),
            "current_schemas" => return self.current_schemas(arguments),
            "current_setting" => return self.current_setting(arguments),
            "nextval" | "currval" | "setval" => return self.sequence_call(name, arguments),
            "pg_get_userbyid" => return self.role_name(arguments),
            "pg_has_role"
            | "has_table_privilege"
            | "has_any_column_privilege"
            | "has_column_privilege"
            | "has_sequence_privilege"
            | "has_function_privilege"
            | "has_schema_privilege"
            | "has_database_privilege" => return self.privilege_call(name, arguments).map(Some),
            "to_regclass" | "to_regtype" | "to_regnamespace" | "to_regrole" | "to_regproc"
            | "to_regprocedure" => {
                let (Some(registry), [e]) = (Registry::named(&name[3..]), arguments) else {
                    return Ok(None);
                };
                let bound = self.expr(e)?;
                return self.registered(bound, registry, false).map(Some);
            }
            _ => match tables::routine_texts(name, catalog) {
                Some(entries) => entries,
                None => return Ok(None),
            },
        };
        self.entry_for(name, arguments, entries)
    }

    /// The entry for the OID that is the first argument.
    fn entry_for(
        &mut self,
        name: &str,
        arguments: &[&ast::Expr],
        entries: Vec<(i64, Value)>,
    ) -> Result<Option<Expr>> {
        let Some(first) = arguments.first() else {
            return Ok(None);
        };
        let operand = self.expr(first)?;
        let operand = self.coerce(operand, DataType::Int8)?;
        // pg_get_indexdef(index, column, pretty) names one column.
        let column = match arguments.get(1) {
            Some(e) if name == "pg_get_indexdef" => Some(self.typed(e)?),
            _ => None,
        };
        if let Some(column) = column
            && column.constant() != Some(&Value::Int4(0))
        {
            return self.index_column(operand, column).map(Some);
        }
        let data_type = match name {
            "pg_function_is_visible" => DataType::Bool,
            _ => TEXT,
        };
        Ok(Some(case_of(operand, entries, data_type, null(data_type))))
    }

    /// `obj_description(object [, catalog])` and `col_description(table, column)`.
    fn description(&mut self, name: &str, arguments: &[&ast::Expr]) -> Result<Option<Expr>> {
        let is_column = name == "col_description";
        let (object, more) = match arguments {
            [object] if !is_column => (self.expr(object)?, None),
            [object, more] => (self.expr(object)?, Some(self.expr(more)?)),
            _ => return Ok(None),
        };
        let object = self.coerce(object, DataType::Int8)?;
        let more_type = if is_column { DataType::Int8 } else { TEXT };
        let more = more.map(|more| self.coerce(more, more_type)).transpose()?;
        let mut branches = Vec::new();
        for one in tables::descriptions(&self.context.catalog) {
            if (one.column > 0) != is_column {
                continue;
            }
            let mut test = vec![equals(object.clone(), one.object)];
            if let Some(more) = &more {
                test.push(match is_column {
                    true => equals(more.clone(), i64::from(one.column)),
                    false => {
                        let class = Expr::Constant(Value::Text(one.class.1.to_owned()), TEXT);
                        Expr::Compare(CompareOp::Eq, Box::new(more.clone()), Box::new(class))
                    }
                });
            }
            let text = Expr::Constant(Value::Text(one.text), TEXT);
            branches.push((Expr::And(test), text));
        }
        Ok(Some(Expr::Case {
            branches,
            otherwise: Box::new(null(TEXT)),
            data_type: TEXT,
        }))
    }

    fn index_column(&mut self, index: Expr, column: Expr) -> Result<Expr> {
        let column = self.coerce(column, DataType::Int8)?;
        let mut branches = Vec::new();
        for (oid, position, name) in tables::index_columns(&self.context.catalog) {
            let same = Expr::And(vec![
                equals(index.clone(), oid),
                equals(column.clone(), position),
            ]);
            branches.push((same, Expr::Constant(Value::Text(name), TEXT)));
        }
        Ok(Expr::Case {
            branches,
            otherwise: Box::new(null(TEXT)),
            data_type: TEXT,
        })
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
        self.reads_catalog = true;
        let settings = self.context.catalog.settings().into_iter();
        let pairs = settings.flat_map(|setting| [setting.name, setting.value]);
        let pairs: Vec<String> = pairs.collect();
        let all = Expr::Constant(pairs.into(), array::TEXTS);
        let arguments = vec![name, missing_ok, all];
        self.call("current_setting", arguments, Span::empty())
            .map(Some)
    }

    /// Whether the session runs on a follower.
    fn is_in_recovery(&mut self) -> Expr {
        self.reads_catalog = true;
        let mut settings = self.context.catalog.settings().into_iter();
        Expr::bool(
            settings.any(|setting| setting.name == "in_hot_standby" && setting.value == "on"),
        )
    }

    /// `pg_get_userbyid(oid)`.
    fn role_name(&mut self, arguments: &[&ast::Expr]) -> Result<Option<Expr>> {
        let [role] = arguments else {
            return Ok(None);
        };
        let role = self.expr(role)?;
        let role = self.coerce(role, DataType::Int8)?;
        let unknown = self.call("pg_get_userbyid", vec![role.clone()], Span::empty())?;
        let names = tables::role_names(&self.context.catalog).into_iter();
        let names = names.map(|(oid, name)| (oid, Value::Text(name)));
        Ok(Some(case_of(role, names.collect(), TEXT, unknown)))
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

    /// Where a function of privileges looks things up; `None` for any other.
    pub(super) fn access_lookup(&mut self, function: &Function) -> Option<Arc<AccessLookup>> {
        let Kernel::Access(_) = function.kernel else {
            return None;
        };
        self.reads_catalog = true;
        let lookup = AccessLookup::new(&self.context.catalog, self.context.session);
        Some(Arc::new(lookup))
    }

    /// The OID of the relation that a literal names, or is. `position`: its own in the statement.
    ///
    /// A view, a policy or a routine that is being defined depends on it.
    pub(super) fn relation_oid(&mut self, text: &str, position: u32) -> Result<i64> {
        let (oid, name) = self.named_relation(text, position)?;
        let is_in_routine = self
            .resolver
            .as_ref()
            .is_some_and(|own| own.qualifies_public);
        if let Some(name) = name.filter(|_| self.defines_view || is_in_routine) {
            self.depend_on(name);
        }
        Ok(oid)
    }

    /// The OID that a text stands for, with the relation's name unless the text is a number.
    pub(super) fn named_relation(
        &self,
        text: &str,
        position: u32,
    ) -> Result<(i64, Option<RelationName>)> {
        if let Ok(oid) = text.trim().parse() {
            return Ok((oid, None));
        }
        let find = || {
            let (schema, name) = tables::relation_name(text)?;
            self.check_schema(schema.as_deref())?;
            let names = tables::relation_names(&self.context.catalog);
            let exists = |wanted: &RelationName| names.iter().any(|(_, name)| name == wanted);
            let mut wanted = self.path.find(schema.as_deref(), &name, exists);
            if schema.is_none() && !exists(&wanted) {
                wanted = RelationName::new(tables::PG_CATALOG, name);
            }
            let own = [PUBLIC, tables::PG_CATALOG].contains(&wanted.schema());
            if self.defines_view && schema.is_none() && !own {
                return Err(Failure::unsupported(
                    "an unqualified name in a string literal of a view",
                )
                .with_hint(format!("Write '{}'.", tables::qualified(&wanted))));
            }
            let found = names.into_iter().find(|(_, name)| *name == wanted);
            found
                .map(|(oid, name)| (oid, Some(name)))
                .ok_or_else(|| tables::no_relation(text))
        };
        find().map_err(|failure| match position {
            0 => failure,
            position => failure.at(position),
        })
    }

    /// Every relation, and whether its name alone means it.
    pub(super) fn visible_names(&self) -> Vec<(i64, RelationName, bool)> {
        let names = tables::relation_names(&self.context.catalog);
        let known: HashSet<RelationName> = names.iter().map(|(_, name)| name.clone()).collect();
        let visible = |name: &RelationName| {
            let meant = self.path.find(None, name, |name| known.contains(name));
            let is_hidden = known.contains(&meant) && meant != *name;
            *name == meant || name.schema() == tables::PG_CATALOG && !is_hidden
        };
        let with_visible = |(oid, name): (i64, RelationName)| {
            let is_visible = visible(&name);
            (oid, name, is_visible)
        };
        names.into_iter().map(with_visible).collect()
    }

    fn is_visible(&mut self, arguments: &[&ast::Expr]) -> Result<Option<Expr>> {
        let [relation] = arguments else {
            return Ok(None);
        };
        let relation = self.expr(relation)?;
        let relation = self.coerce(relation, DataType::Int8)?;
        let names = self.visible_names().into_iter();
        let hidden = names.filter(|(_, _, is_visible)| !is_visible);
        let hidden = hidden.map(|(oid, ..)| (oid, Value::Bool(false)));
        let yes = Expr::bool(true);
        Ok(Some(case_of(
            relation,
            hidden.collect(),
            DataType::Bool,
            yes,
        )))
    }

    /// The schemas in which names are looked up, of those that exist. `implicit`: also those that the setting
    /// does not name.
    fn schemas(&self, implicit: bool) -> Vec<String> {
        let known = tables::namespace_names(&self.context.catalog);
        let own = self.path.temporary.as_deref();
        let is_named = |wanted: &str| self.path.schemas.iter().any(|name| **name == *wanted);
        let mut schemas: Vec<String> = Vec::new();
        if implicit {
            schemas.extend(own.filter(|_| !is_named(OWN_TEMPORARY)).map(str::to_owned));
            if !is_named(tables::PG_CATALOG) {
                schemas.push(tables::PG_CATALOG.to_owned());
            }
        }
        for name in &self.path.schemas {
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
    pub(super) fn current_schema(&self) -> Expr {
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

fn null(data_type: DataType) -> Expr {
    Expr::Constant(Value::Null, data_type)
}

fn equals(e: Expr, oid: i64) -> Expr {
    Expr::Compare(
        CompareOp::Eq,
        Box::new(e),
        Box::new(Expr::Constant(Value::Int8(oid), DataType::Int8)),
    )
}

fn case_of(
    operand: Expr,
    entries: Vec<(i64, Value)>,
    data_type: DataType,
    otherwise: Expr,
) -> Expr {
    Expr::Case {
        branches: entries
            .into_iter()
            .map(|(oid, value)| {
                (
                    equals(operand.clone(), oid),
                    Expr::Constant(value, data_type),
                )
            })
            .collect(),
        otherwise: Box::new(otherwise),
        data_type,
    }
}
