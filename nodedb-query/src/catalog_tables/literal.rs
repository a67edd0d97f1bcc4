//! String literals that name an object, such as `'t'::regclass`.
//!
//! A stored definition keeps such a literal as text, and looks it up whenever it is bound. So the text must mean the same
//! object under the search path of stored definitions as it did for its author (S3).

use std::sync::Arc;

use nodedb_expr::catalog::lookup::NameLookup;
use nodedb_expr::catalog::{CatalogType, Registry};
use nodedb_expr::type_name::catalog_type;
use nodedb_sql::parse;
use nodedb_types::name::SearchPath;
use sqlparser::ast::{self, Expr};
use sqlparser::tokenizer::Location;

use super::{Lookup, Snapshot};

/// A string literal that is cast to an object identifier type.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ObjectLiteral {
    pub registry: Registry,
    pub text: String,
}

impl ObjectLiteral {
    /// Finds all object literals, such as `'t'::regclass`, in the SQL text of a stored definition.
    pub fn all_in(definition: &str) -> Vec<ObjectLiteral> {
        if !definition.contains('\'') || !definition.to_ascii_lowercase().contains("reg") {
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
        let CatalogType::Registered(registry) = catalog_type(data_type)? else {
            return None;
        };
        let text = value.value.clone().into_string()?;
        Some((value.span.start, ObjectLiteral { registry, text }))
    }

    /// The OID of the object that the literal names under a search path, if there is one.
    pub(crate) fn oid(&self, snapshot: &Snapshot, path: &Arc<SearchPath>) -> Option<i64> {
        let found = Lookup::new(snapshot.along(path)).oid_of(self.registry, &self.text, false);
        found.ok().flatten()
    }

    /// Rewrites the literal so that it names the same object under the search path `to` as it does under `from`. Returns
    /// `None` if the literal needs no change or names no object.
    pub(crate) fn respelled(
        &self,
        snapshot: &Snapshot,
        from: &Arc<SearchPath>,
        to: &Arc<SearchPath>,
    ) -> Option<Expr> {
        // A lookup lists the whole catalog, and a dump has a qualified literal for each serial column.
        let is_qualified = matches!(
            nodedb_expr::name::relation_name(&self.text),
            Ok((Some(_), _))
        );
        if from == to || self.registry == Registry::Relation && is_qualified {
            return None;
        }
        let oid = self.oid(snapshot, from)?;
        (self.oid(snapshot, to) != Some(oid)).then(|| {
            let name = Lookup::new(snapshot.along(to)).name_of(self.registry, oid);
            Expr::value(ast::Value::SingleQuotedString(name))
        })
    }
}
