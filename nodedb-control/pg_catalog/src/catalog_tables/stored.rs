//! Definitions in their stored form, and the objects that they name. [`super::deparse`] has PostgreSQL's form.
//!
//! A stored text leaves out the schema `public`. A session that would not find an object there, such as that of
//! `pg_dump`, gets the text with every schema.

use std::sync::Arc;

use nodedb_expr::catalog::{ColumnSource, Registry};
use nodedb_expr::extension::Package;
use nodedb_expr::name::{qualified, relation_name};
use nodedb_expr::routine::Routine;
use nodedb_sql::name::{ident, lowered};
use nodedb_sql::parse;
use nodedb_sql::print::{Edits, Print};
use nodedb_types::access::Condition;
use nodedb_types::name::{OWN_TEMPORARY, PUBLIC, Sought};
use nodedb_types::quote::quoted;
use nodedb_types::schema::View;
use nodedb_types::trigger::Event;
use nodedb_types::{Collection, CollectionId, IndexId, RelationName, Result, Value};
use sqlparser::ast::{self, Expr};
use sqlparser::tokenizer::Location;

use super::{ObjectLiteral, Snapshot};

/// The binder operations that the catalog tables need for stored definitions. It is a trait because the binder itself
/// depends on the catalog tables.
pub trait DefinitionBinder: Send + Sync {
    /// Whether a stored call of this name without a schema can mean a built-in function.
    fn is_built_in(&self, name: &str) -> bool;

    /// The name of an output column that has no alias.
    fn output_name(&self, e: &Expr) -> String;

    /// The value of an expression that consists of literals and built-in casts.
    fn constant(&self, e: &Expr, snapshot: &Snapshot) -> Option<Value>;

    /// Returns a view's query with all object names schema-qualified.
    fn qualified_view(&self, view: &View, snapshot: &Snapshot) -> Result<String>;

    /// Returns a policy's condition with all object names schema-qualified.
    fn qualified_policy(
        &self,
        table: &Arc<Collection>,
        condition: &Condition,
        snapshot: &Snapshot,
    ) -> Result<String>;

    /// The relation and the name of each column that a view refers to.
    fn columns_of_view(&self, view: &View, snapshot: &Snapshot) -> Vec<(RelationName, String)>;

    /// For each column of a view, the column of a table or view that it shows unchanged.
    fn sources_of_view(&self, view: &Arc<View>, snapshot: &Snapshot) -> Vec<ColumnSource>;

    /// The relation and the name of each column that the unquoted body of a routine refers to.
    fn columns_of_body(
        &self,
        routine: &Arc<Routine>,
        snapshot: &Snapshot,
    ) -> Vec<(RelationName, String)>;

    /// Returns the indexes that a view depends on: the full-text indexes that it searches, and the primary keys that let it
    /// select ungrouped columns. A primary key has the index id `None`.
    fn needed_indexes(
        &self,
        view: &View,
        snapshot: &Snapshot,
    ) -> Vec<(CollectionId, Option<IndexId>)>;

    /// Whether creating the view again from its text would change its meaning, because of a column that was added later.
    fn is_view_shadowed(&self, view: &Arc<View>, snapshot: &Snapshot) -> bool;

    /// Whether creating the policy again from its text would change its meaning, because of a column that was added later.
    fn is_policy_shadowed(
        &self,
        table: &Arc<Collection>,
        condition: &Condition,
        snapshot: &Snapshot,
    ) -> bool;

    /// For each column of a view, whether a write of this kind can set it. `None` if the view cannot pass such a write to the
    /// relation below it. `with_triggers` says whether the `INSTEAD OF` triggers of the views below it count.
    fn updatable_columns(
        &self,
        view: &Arc<View>,
        event: Event,
        with_triggers: bool,
        snapshot: &Snapshot,
    ) -> Option<Vec<bool>>;
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Routine,
    Type,
    Relation,
}

/// A reference from a stored definition to a user-defined object.
pub(super) struct Mention {
    pub kind: Kind,
    pub name: RelationName,
    /// Where it stands, if it is written without its schema.
    unqualified_at: Option<Location>,
}

/// Removes the outer parentheses from the text of an expression.
pub(super) fn bare(text: &str) -> String {
    let Some(Ok(mut tree)) = text.starts_with('(').then(|| parse::expression(text)) else {
        return text.to_owned();
    };
    while let Expr::Nested(inner) = tree {
        tree = *inner;
    }
    Edits::default().text(&tree)
}

/// Encloses the text of an operator expression in parentheses, as PostgreSQL prints it. Names, literals, calls, casts and
/// `CASE` get none.
pub(super) fn parenthesized(text: &str) -> String {
    let text = bare(text);
    match parse::expression(&text) {
        Ok(
            Expr::Identifier(_)
            | Expr::CompoundIdentifier(_)
            | Expr::Value(_)
            | Expr::Function(_)
            | Expr::Case { .. }
            | Expr::Cast { .. },
        )
        | Err(_) => text,
        Ok(_) => format!("({text})"),
    }
}

/// Returns the positions of the table columns that the SQL expression `text` references, in order of appearance.
pub(super) fn columns_in(table: &Collection, text: &str) -> Vec<usize> {
    let mut found = Vec::new();
    let Ok(tree) = parse::expression(text) else {
        return found;
    };
    Edits::default().text_with(&tree, &mut |part| {
        let names = match part {
            Expr::Identifier(name) => std::slice::from_ref(name),
            Expr::CompoundIdentifier(parts) => parts,
            _ => &[],
        };
        let column = names.iter().find_map(|name| table.column(&lowered(name)));
        found.extend(column.filter(|at| !found.contains(at)));
        None
    });
    found
}

fn type_name(of: &ast::DataType) -> Option<&ast::ObjectName> {
    match of {
        ast::DataType::Custom(name, _) => Some(name),
        ast::DataType::Array(ast::ArrayElemTypeDef::SquareBracket(element, _)) => {
            type_name(element)
        }
        _ => None,
    }
}

impl Snapshot {
    /// Returns the schema of the installed extension that has the built-in type with this OID, or its elements.
    pub(super) fn schema_of_extension_type(&self, oid: i64) -> Option<String> {
        let of = nodedb_types::DataType::from_oid(u32::try_from(oid).ok()?)?;
        let mut installed = self.catalog.extensions().into_iter();
        let found = installed.find(|own| own.package.has_type(of))?;
        Some(found.name.schema().to_owned())
    }

    /// Returns the schema in which the catalogs list a type of an extension that is in use. The extension need not be
    /// installed.
    pub(super) fn home_of_extension_type(&self, oid: i64) -> String {
        self.schema_of_extension_type(oid).unwrap_or_else(|| {
            let has_public = self.catalog.schema_access(PUBLIC).is_some();
            let schema = if has_public {
                PUBLIC
            } else {
                nodedb_expr::name::PG_CATALOG
            };
            schema.to_owned()
        })
    }

    /// Adds the schema of its extension to the `name` of a built-in type, if the search path lacks that schema.
    pub(super) fn with_extension_schema(&self, oid: i64, name: String) -> String {
        match self.schema_of_extension_type(oid) {
            Some(schema) if !self.searches(&schema) => format!("{}.{name}", quoted(&schema)),
            _ => name,
        }
    }

    pub(super) fn sees_public(&self) -> bool {
        self.searches(PUBLIC)
    }

    /// Whether a function or an operator without a schema is looked up in `schema`.
    pub(super) fn searches(&self, schema: &str) -> bool {
        self.names().searches(Sought::Other, schema)
    }

    /// Returns the objects that a stored definition refers to: routines, types, and the relations in its `regclass`
    /// literals.
    pub(super) fn mentions(&self, tree: &impl Print) -> Vec<Mention> {
        let mut all = Vec::new();
        Edits::default().text_with(tree, &mut |part| {
            all.extend(match part {
                Expr::Function(call) => self.mention(Kind::Routine, &call.name),
                Expr::Cast {
                    expr,
                    data_type: ast::DataType::Regclass,
                    ..
                } => literal_mention(expr),
                Expr::Cast { data_type, .. }
                | Expr::TypedString(ast::TypedString { data_type, .. }) => {
                    type_name(data_type).and_then(|name| self.mention(Kind::Type, name))
                }
                _ => None,
            });
            None
        });
        all
    }

    /// Returns the kind and OID of each type, routine or relation that a stored definition names in a literal such as
    /// `'t'::regclass`.
    pub(super) fn literal_targets(&self, text: &str) -> Vec<(Registry, i64)> {
        let target = |literal: ObjectLiteral| {
            let oid = literal.oid(self, &Arc::default())?;
            Some((literal.registry, oid))
        };
        let all = ObjectLiteral::all_in(text).into_iter();
        all.filter_map(target).collect()
    }

    fn mention(&self, kind: Kind, written: &ast::ObjectName) -> Option<Mention> {
        let parts: Vec<&ast::Ident> = written
            .0
            .iter()
            .filter_map(|part| part.as_ident())
            .collect();
        let (own, before) = parts.split_last()?;
        let schema = before.last().map(|schema| lowered(schema));
        let mut name = RelationName::new(schema.as_deref().unwrap_or(PUBLIC), lowered(own));
        let exists = match kind {
            Kind::Routine
                if let Some(package) = Package::of_function(&name)
                    && self.catalog.routines_named(&name).is_empty() =>
            {
                name = self
                    .catalog
                    .extensions()
                    .iter()
                    .find(|known| known.package == package)?
                    .name
                    .beside(&*name);
                true
            }
            Kind::Routine => {
                !self.catalog.routines_named(&name).is_empty()
                    && (schema.is_some() || !self.binder.is_built_in(&name))
            }
            _ => self.catalog.user_type(&name).is_some(),
        };
        exists.then(|| Mention {
            kind,
            name,
            unqualified_at: schema.is_none().then_some(own.span.start),
        })
    }

    /// Returns the text of a stored expression for display, adding the schemas that this session's search path requires.
    pub(super) fn expression(&self, text: &str) -> String {
        let Some(Ok(tree)) = (!self.sees_public()).then(|| parse::expression(text)) else {
            return text.to_owned();
        };
        let mut edits = Edits::default();
        for Mention {
            kind,
            name,
            unqualified_at,
        } in self.mentions(&tree)
        {
            match (kind, unqualified_at) {
                (_, None) => {}
                (Kind::Relation, Some(at)) => drop(edits.operands.insert(
                    at,
                    Expr::value(ast::Value::SingleQuotedString(qualified(&name))),
                )),
                (_, Some(at)) => drop(
                    edits
                        .names
                        .insert(at, vec![ident(name.schema()), ident(&name)]),
                ),
            }
        }
        Edits::default().text_with(&tree, &mut |part| {
            let (location, literal) = ObjectLiteral::of(part)?;
            if literal.registry != Registry::Relation {
                let shown = literal.respelled(self, &Arc::default(), &self.session.inputs.path);
                edits.operands.insert(location, shown?);
            }
            None
        });
        if edits.names.is_empty() && edits.operands.is_empty() {
            return text.to_owned();
        }
        edits.text(&tree)
    }

    /// Returns the stored query of a view or property graph for display, adding the schemas that this session's search path
    /// requires.
    pub(super) fn view_text(&self, view: &View) -> String {
        let qualify = || self.binder.qualified_view(view, self);
        let qualified = (!self.sees_public()).then(qualify).and_then(Result::ok);
        qualified.unwrap_or_else(|| view.query.to_string())
    }

    /// Returns the stored condition of a row policy for display, adding the schemas that this session's search path
    /// requires.
    pub(super) fn policy_text(&self, table: &Arc<Collection>, condition: &Condition) -> String {
        let qualify = || self.binder.qualified_policy(table, condition, self);
        let qualified = (!self.sees_public()).then(qualify).and_then(Result::ok);
        qualified.unwrap_or_else(|| condition.text.to_string())
    }

    /// Returns the stored query of a view, changed so that it gives the view's columns their names. `pg_dump` writes no
    /// list of columns, unlike `ndb dump`.
    pub(super) fn named_view_text(&self, view: &View) -> String {
        let text = self.view_text(view);
        let rename = || {
            let mut query = parse::query(&text).ok()?;
            let is_ordered = query.order_by.is_some();
            let mut body = &mut *query.body;
            while let ast::SetExpr::SetOperation { left, .. } = body {
                body = left;
            }
            let names = || view.columns.iter().map(|(name, _)| name);
            let label = |item: &ast::SelectItem| match item {
                ast::SelectItem::UnnamedExpr(e) => Some(self.binder.output_name(e)),
                ast::SelectItem::ExprWithAlias { alias, .. } => Some(lowered(alias)),
                _ => None,
            };
            if let ast::SetExpr::Select(select) = body {
                let labels = select.projection.iter().map(label);
                if labels.eq(names().cloned().map(Some)) {
                    return None;
                }
                // `ORDER BY` and `DISTINCT ON` may use the old names.
                if !is_ordered && select.distinct.is_none() {
                    for (item, name) in select.projection.iter_mut().zip(names()) {
                        let (ast::SelectItem::UnnamedExpr(expr)
                        | ast::SelectItem::ExprWithAlias { expr, .. }) = item
                        else {
                            return None;
                        };
                        let (expr, alias) = (expr.clone(), ident(name));
                        *item = ast::SelectItem::ExprWithAlias { expr, alias };
                    }
                    return Some(Edits::default().text(&query));
                }
            }
            let names: Vec<String> = names().map(|name| quoted(name)).collect();
            let (own, names) = (quoted(&view.name), names.join(", "));
            // reason: this is catalog text for clients, and the server never parses it.
            Some(format!("SELECT {names} FROM ({text}) {own}({names})"))
        };
        let is_wanted = !self.session.shows_stored_definitions;
        is_wanted.then(rename).flatten().unwrap_or(text)
    }

    /// Returns the schema of the extension that has an operator class, or `None` if the search path finds the class.
    pub(super) fn schema_of_class(&self, class: &str) -> Option<String> {
        let package = match class.split_once('_')? {
            (_, "trgm_ops") => "pg_trgm",
            (_, "hstore_ops") => "hstore",
            (_, "ltree_ops" | "_ltree_ops") => "ltree",
            ("vector" | "halfvec" | "sparsevec", _) => "vector",
            _ => return None,
        };
        let mut all = self.catalog.extensions().into_iter();
        let found =
            all.find(|own| own.package.name == package && !self.searches(own.name.schema()))?;
        Some(found.name.schema().to_owned())
    }

    /// Returns a relation's name for display. It is qualified with the schema unless the bare name resolves to the same
    /// relation.
    pub(super) fn shown_name(&self, name: &RelationName) -> String {
        let exists = |other: &RelationName| self.catalog.has_relation(other);
        let meant = super::find_relation(&self.names(), None, name, exists);
        if meant == *name {
            quoted(name)
        } else {
            qualified(name)
        }
    }

    /// Returns the name of the relation that a definition is on. Only the pretty layout leaves out its schema.
    pub(super) fn name_in_definition(&self, name: &RelationName, is_pretty: bool) -> String {
        if is_pretty {
            self.shown_name(name)
        } else if self.session.inputs.path.is_own_temporary(name.schema()) {
            format!("{OWN_TEMPORARY}.{}", quoted(name))
        } else {
            qualified(name)
        }
    }
}

fn literal_mention(literal: &Expr) -> Option<Mention> {
    let Expr::Value(ast::ValueWithSpan {
        value: ast::Value::SingleQuotedString(text),
        span,
    }) = literal
    else {
        return None;
    };
    let (schema, name) = relation_name(text).ok()?;
    let is_of_user = schema.is_some()
        || !super::is_system_relation(nodedb_expr::name::PG_CATALOG, &name)
            && name.parse::<u32>().is_err();
    is_of_user.then(|| Mention {
        kind: Kind::Relation,
        unqualified_at: schema.is_none().then_some(span.start),
        name: RelationName::new(schema.as_deref().unwrap_or(PUBLIC), name),
    })
}
