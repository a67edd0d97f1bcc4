//! String literals that name an object, such as `'t'::regclass`.
//!
//! A stored definition keeps such a literal as text, and looks it up whenever it is bound. So the text must mean the same
//! object under the search path of stored definitions as it did for its author (S3).

use std::sync::Arc;

use nodedb_expr::catalog::Registry;
use nodedb_expr::catalog::lookup::NameLookup;
use nodedb_expr::name::{no_relation, qualified, relation_name};
use nodedb_expr::type_name;
use nodedb_sql::build::Sql;
use nodedb_sql::{parse, sql};
use nodedb_types::name::{OWN_TEMPORARY, PG_CATALOG, SearchPath};
use nodedb_types::{RelationName, Result};
use sqlparser::ast::{self, Expr};
use sqlparser::tokenizer::Location;

use super::{Lookup, Snapshot, find_relation};

/// How the names of the object identifier types begin.
const TYPE_NAMES: [&str; 6] = [
    "regclass",
    "regconfig",
    "regtype",
    "regproc",
    "regnamespace",
    "regrole",
];

/// A string literal that names a database object through a cast, such as `'t'::regclass`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ObjectLiteral {
    pub registry: Registry,
    pub text: String,
}

impl ObjectLiteral {
    /// Finds all object literals, such as `'t'::regclass`, in the SQL text of a stored definition.
    pub fn all_in(definition: &str) -> Vec<ObjectLiteral> {
        // Every schema change calls this for every definition, so most are ruled out without their tokens.
        let may_have_one = definition.contains('\'') && {
            let lowered = definition.to_ascii_lowercase();
            TYPE_NAMES.iter().any(|name| lowered.contains(name))
        };
        if !may_have_one {
            return Vec::new();
        }
        let literal = |(type_name, text): (String, String)| {
            let registry = Registry::named(&type_name)?;
            Some(ObjectLiteral { registry, text })
        };
        let all = parse::typed_literals(definition).into_iter();
        all.filter_map(literal).collect()
    }

    /// If the expression is an object literal such as `'t'::regclass`, returns it with the location of its string.
    pub fn of(expression: &Expr) -> Option<(Location, ObjectLiteral)> {
        let (data_type, value) = match expression {
            Expr::Cast {
                expr, data_type, ..
            } if let Expr::Value(value) = &**expr => (data_type, value),
            Expr::TypedString(typed) => (&typed.data_type, &typed.value),
            _ => return None,
        };
        let registry = Registry::of(type_name::data_type(data_type).ok()?)?;
        let text = value.value.clone().into_string()?;
        Some((value.span.start, ObjectLiteral { registry, text }))
    }

    /// Builds the syntax tree of a cast such as `'t'::regclass`. `string` is the literal, and `registry` selects the type.
    /// The literal gets no parentheses, because [`ObjectLiteral::all_in`] would then not recognize it.
    pub fn cast(string: &Expr, registry: Registry) -> Result<Expr> {
        // A template would put the string in parentheses, where it is no longer found.
        let to = Sql::data_type(&registry.data_type());
        let mut cast = sql!("NULL::{}", to).expr()?;
        if let Expr::Cast { expr, .. } = &mut cast {
            **expr = string.clone();
        }
        Ok(cast)
    }

    /// Looks up the object that this literal names along `path`, and returns its OID if it exists.
    pub fn oid(&self, snapshot: &Snapshot, path: &Arc<SearchPath>) -> Option<i64> {
        let found = Lookup::new(snapshot.along(path)).find_oid(self.registry, &self.text, false);
        found.ok().flatten()
    }

    /// Fails if the literal names an object along the path of stored definitions, but none along that of the session.
    pub fn check_found(&self, snapshot: &Snapshot) -> Result<()> {
        if self.registry != Registry::Relation {
            if self.oid(snapshot, &Arc::default()).is_some() {
                Lookup::new(snapshot.clone()).find_oid(self.registry, &self.text, true)?;
            }
        } else if let Ok((None, name)) = relation_name(&self.text) {
            let exists = |name: &RelationName| snapshot.catalog.has_relation(name);
            let found = find_relation(&snapshot.names(), None, &name, exists);
            let is_found = exists(&found) || found.schema() == PG_CATALOG;
            if !is_found && exists(&RelationName::from(&*name)) {
                return Err(no_relation(&self.text));
            }
        }
        Ok(())
    }

    /// Returns a literal of this type that names the object `oid` under any search path. `None` if there is none.
    pub fn naming(&self, oid: i64, snapshot: &Snapshot) -> Option<ObjectLiteral> {
        let lookup = Lookup::new(snapshot.along(&Arc::new(SearchPath::of(Vec::new()))));
        let (registry, text) = (self.registry, lookup.name_of(self.registry, oid));
        let new = ObjectLiteral { registry, text };
        (new.text != oid.to_string() && new.oid(snapshot, &Arc::default()) == Some(oid))
            .then_some(new)
    }

    /// Rewrites the literal so that it names the same object under the search path `to` as it does under `from`. Returns
    /// `None` if the literal needs no change or names no object.
    pub fn respelled(
        &self,
        snapshot: &Snapshot,
        from: &Arc<SearchPath>,
        to: &Arc<SearchPath>,
    ) -> Option<Expr> {
        let name = if self.registry == Registry::Relation {
            // A lookup would list the whole catalog, and each serial column has such a literal.
            let (schema, name) = relation_name(&self.text).ok()?;
            let schema = schema.as_deref();
            if schema.is_some_and(|own| own != OWN_TEMPORARY) {
                return None;
            }
            let exists = |name: &RelationName| snapshot.catalog.has_relation(name);
            let [meant, other] = [from, to]
                .map(|path| find_relation(&snapshot.along(path).names(), schema, &name, exists));
            (exists(&meant) && meant != other).then(|| qualified(&meant))?
        } else {
            let oid = self.oid(snapshot, from)?;
            let name = || Lookup::new(snapshot.along(to)).name_of(self.registry, oid);
            (self.oid(snapshot, to) != Some(oid)).then(name)?
        };
        Some(Expr::value(ast::Value::SingleQuotedString(name)))
    }
}
