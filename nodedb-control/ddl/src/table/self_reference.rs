//! Defaults and checks in a `CREATE TABLE` that name the new table, or one of its sequences or indexes.
//!
//! A literal such as `'t'::regclass` is looked up along the search path, and can find only what exists. So these expressions
//! are taken out of the statement, and added when the table has been created.

use nodedb_expr::name::relation_name;
use nodedb_query::ObjectLiteral;
use nodedb_sql::print;
use nodedb_sql::statement::alter_table::{ColumnChange, Operation};
use nodedb_sql::statement::table::{ColumnClause, Constraint, ConstraintKind, CreateTable};
use nodedb_transaction::catalog::Snapshot;
use nodedb_types::datatype::Registry;
use nodedb_types::{RelationName, Result};
use sqlparser::ast::{self, Expr};

use super::serial;

/// Returns the statement without the expressions that name its table, and the operations that add them.
pub fn split(written: &CreateTable, catalog: &Snapshot) -> Result<(CreateTable, Vec<Operation>)> {
    let (mut create, mut later) = (written.clone(), Vec::new());
    let table = catalog.new_relation(&written.name)?;
    let names_it = |e: &Expr| names_table(e, &table, catalog);
    let check = |own: &Constraint| {
        let is_late = matches!(&own.kind, ConstraintKind::Check(e) if names_it(e));
        is_late
            .then(|| Operation::AddConstraint(Constraint::new(own.name.clone(), own.kind.clone())))
    };
    // Returns whether the clause stays in the statement.
    let mut stays = |operation: Option<Operation>| {
        let is_kept = operation.is_none();
        later.extend(operation);
        is_kept
    };
    for column in &mut create.columns {
        let (name, is_regclass) = (&column.name, column.data_type == ast::DataType::Regclass);
        let default = |value: &Expr| {
            let is_late = match value {
                Expr::Value(_) if is_regclass => {
                    ObjectLiteral::cast(value, Registry::Relation).is_ok_and(|cast| names_it(&cast))
                }
                _ => names_it(value),
            };
            is_late.then(|| Operation::AlterColumn {
                name: name.clone(),
                change: ColumnChange::SetDefault(value.clone()),
            })
        };
        column.clauses.retain(|clause| {
            stays(match clause {
                ColumnClause::Default(value) => default(value),
                ColumnClause::Constraint(own) => check(own),
                _ => None,
            })
        });
    }
    create.constraints.retain(|own| stays(check(own)));
    if !later.is_empty() {
        // A serial column cannot have a default.
        serial::expand(written)?;
    }
    Ok((create, later))
}

/// Whether a literal of an expression may mean `table`, or a relation that is created with it.
fn names_table(e: &Expr, table: &RelationName, catalog: &Snapshot) -> bool {
    let text = print::text(e);
    if !text.contains('\'') {
        return false;
    }
    let meant = |schema: Option<&str>, name: &str| match schema {
        Some(_) => catalog.find(schema, name),
        None => table.beside(name),
    };
    let mut names = serial::called(&text, meant).0;
    for literal in ObjectLiteral::all_in(&text) {
        if literal.registry == Registry::Relation
            && let Ok((schema, name)) = relation_name(&literal.text)
        {
            names.push(meant(schema.as_deref(), &name));
        }
    }
    let prefix = format!("{table}_");
    let is_part = |name: &RelationName| {
        name.schema() == table.schema() && name.starts_with(&*prefix) && !catalog.has_relation(name)
    };
    names.iter().any(|name| name == table || is_part(name))
}
