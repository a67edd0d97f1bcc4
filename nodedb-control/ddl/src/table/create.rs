//! `CREATE TABLE`: from the statement to the definition of a collection.

use std::collections::BTreeSet;

use nodedb_expr::catalog::ResultColumn;
use nodedb_expr::function::record::has_composite_key;
use nodedb_expr::user_type::Declared;
use nodedb_query::{ObjectLiteral, Operands};
use nodedb_sql::name::fold;
use nodedb_sql::query::names_in;
use nodedb_sql::statement::table::{
    ColumnClause, ColumnDefinition, Constraint, ConstraintKind, CreateTable,
};
use nodedb_sql::stored::stored_expression;
use nodedb_transaction::catalog::{Snapshot, key_value, type_use};
use nodedb_types::datatype::Registry;
use nodedb_types::properties::TableProperties;
use nodedb_types::schema::{AtCommit, Check, DOCUMENT, check_width};
use nodedb_types::{
    Collection, CollectionId, Column, DataType, Engine, Failure, Result, SchemaVersion, SqlState,
    budget,
};
use sqlparser::ast::{DataType as SqlType, Expr, Ident};

use super::{array, options, serial, timeseries};
use crate::object::user_type::domain;

/// The key of documents in a collection without columns.
const DOCUMENT_KEY: &str = "_id";

pub fn refuse(present: bool, what: &str) -> Result<()> {
    if present {
        Err(Failure::unsupported(what))
    } else {
        Ok(())
    }
}

/// Builds the definition of a collection from `CREATE TABLE` or `CREATE COLLECTION`. Its id is not allocated yet.
pub fn collection(create: &CreateTable, catalog: &Snapshot) -> Result<Collection> {
    let mut collection = defined(create, catalog)?;
    timeseries::complete(&mut collection)?;
    Ok(collection)
}

fn defined(create: &CreateTable, catalog: &Snapshot) -> Result<Collection> {
    let name = catalog.new_relation(&create.name)?;
    if create.at_commit.is_some() && !name.is_temporary() {
        let message = "ON COMMIT can only be used on temporary tables";
        return Err(Failure::new(SqlState::InvalidTableDefinition, message));
    }
    let given = options::set(&create.options, Engine::DocumentStrict)?;
    let mut columns = Vec::with_capacity(create.columns.len());
    let (mut key, mut key_name) = (Vec::new(), None);
    let mut seen = BTreeSet::new();
    let (mut checks, mut generated) = (Vec::new(), Vec::new());
    for definition in &create.columns {
        let column_name = fold(&definition.name)?;
        if !seen.insert(column_name.clone()) {
            return Err(Failure::new(
                SqlState::DuplicateColumn,
                format!("column \"{column_name}\" specified more than once"),
            ));
        }
        let defined = column(definition, column_name, catalog)?;
        checks.extend(defined.checks);
        generated.push(defined.generated);
        if defined.is_key {
            set_key(&mut key, vec![columns.len()], &name)?;
            key_name = defined.key_name;
        }
        columns.push(defined.column);
    }
    for constraint in &create.constraints {
        match &constraint.kind {
            ConstraintKind::Check(condition) => {
                checks.push((constraint.name.clone(), condition.clone()))
            }
            ConstraintKind::PrimaryKey(names) => {
                set_key(&mut key, key_columns(names, &columns)?, &name)?;
                key_name = constraint.name.as_ref().map(fold).transpose()?;
            }
            ConstraintKind::UsingIndex { .. } => {
                return Err(Failure::unsupported("an existing index in CREATE TABLE"));
            }
            ConstraintKind::Unique(_)
            | ConstraintKind::ForeignKey(_)
            | ConstraintKind::Exclude(_) => {}
        }
    }
    let engine = given.engine.unwrap_or(Engine::DocumentStrict);
    if engine == Engine::Document {
        documents(&mut columns, &mut key)?;
    }
    // This only bounds the work that follows. Hidden columns are counted when the cores get the definition.
    check_width(columns.len())?;
    for column in &key {
        columns[*column].not_null = true;
    }
    let mut collection = Collection {
        id: CollectionId(0),
        engine,
        version: SchemaVersion(1),
        checks: Vec::new(),
        references: Vec::new(),
        key_name,
        added: None,
        at_commit: create.at_commit.unwrap_or(AtCommit::Stays),
        access: Default::default(),
        policies: Default::default(),
        is_audited: given.is_audited.unwrap_or(false),
        materialized: None,
        triggers: Vec::new(),
        options: given.of_engine.clone(),
        properties: TableProperties {
            is_unlogged: create.is_unlogged,
            ..Default::default()
        },
        comments: Default::default(),
        name,
        columns,
        key,
    };
    for (at, value) in generated.into_iter().enumerate() {
        set_generated(&mut collection, at, value, catalog)?;
    }
    collection.checks = budget::scope(|| named_checks(&collection, checks, catalog))?;
    given.store(&mut collection)?;
    key_value::apply(&mut collection, true)?;
    check_key_types(&collection)?;
    if create.partition_by.is_none() {
        super::partition::aging::check(&collection)?;
    }
    if given.is_array {
        array::complete(&mut collection)?;
    }
    Ok(collection)
}

/// Gives a collection of documents the column of their fields, which is shown if it is declared. Without any
/// columns it gets a key as well.
fn documents(columns: &mut Vec<Column>, key: &mut Vec<usize>) -> Result<()> {
    let is_bare = columns.is_empty();
    if is_bare {
        *key = vec![0];
        columns.push(Column {
            default: Some("gen_random_uuid()".to_owned()),
            ..Column::new(DOCUMENT_KEY, DataType::Text(None))
        });
    }
    let at = match columns.iter().position(|column| column.name == DOCUMENT) {
        Some(at) => at,
        None => {
            columns.push(Column {
                is_hidden: !is_bare,
                ..Column::new(DOCUMENT, DataType::Jsonb)
            });
            columns.len() - 1
        }
    };
    let column = &mut columns[at];
    if column.data_type != DataType::Jsonb || column.is_generated || key.contains(&at) {
        let message = format!(
            "column \"{DOCUMENT}\" of a collection of documents must be a plain column of type jsonb"
        );
        return Err(Failure::new(SqlState::InvalidTableDefinition, message));
    }
    column.not_null = true;
    column.default = Some("'{}'".to_owned());
    Ok(())
}

/// Builds the definition of a table from the result columns of a query, for `CREATE TABLE … AS`.
pub fn collection_as(
    mut create: CreateTable,
    shown: &[ResultColumn],
    catalog: &Snapshot,
) -> Result<Collection> {
    let given = std::mem::take(&mut create.names);
    let Some(rest) = shown.get(given.len()..) else {
        let message = "too many column names were specified";
        return Err(Failure::new(SqlState::SyntaxError, message));
    };
    let rest = rest.iter().map(|c| Ident::with_quote('"', &c.name));
    let names = given.into_iter().chain(rest);
    // The names are checked like those of a definition. The types follow.
    let int = |name| ColumnDefinition {
        name,
        data_type: SqlType::Int(None),
        clauses: Vec::new(),
    };
    create.columns = names.map(int).collect();
    let is_versioned = create.is_versioned
        || create
            .options
            .iter()
            .any(|(name, _)| name == super::history::RETENTION);
    refuse(is_versioned, "system versioning in CREATE TABLE AS")?;
    let mut collection = defined(&create, catalog)?;
    for (column, shown) in collection.columns.iter_mut().zip(shown) {
        column.set_type(shown.stored_type());
        column.collation = match shown
            .collation
            .clone()
            .filter(|_| column.data_type.element_or_self().is_string())
        {
            None => domain::collation_of(catalog, column.declared())?,
            own => own,
        };
        nodedb_query::check_column_type(&column.name, column.data_type)?;
    }
    timeseries::apply(&mut collection)?;
    Ok(collection)
}

/// A column of a table, with the check and primary key constraints that its definition declares.
pub(super) struct Defined {
    pub column: Column,
    /// The column's check constraints, each with its name if it has one.
    pub checks: Vec<(Option<Ident>, Expr)>,
    /// The expression of a generated column, which must be passed to [`set_generated`].
    pub generated: Option<Expr>,
    /// Whether the column is declared as the primary key. If that constraint was given a name, it is in `key_name`.
    pub is_key: bool,
    pub key_name: Option<String>,
}

pub(super) fn column(
    definition: &ColumnDefinition,
    name: String,
    catalog: &Snapshot,
) -> Result<Defined> {
    let declared = declared(&definition.data_type, catalog)?;
    let mut defined = Defined {
        column: Column::of_declared(name, declared),
        checks: Vec::new(),
        generated: None,
        is_key: false,
        key_name: None,
    };
    let column = &mut defined.column;
    nodedb_query::check_column_type(&column.name, column.data_type)?;
    column.collation = domain::collation_of(catalog, declared)?;
    for clause in &definition.clauses {
        match clause {
            ColumnClause::NotNull => column.not_null = true,
            ColumnClause::Collate(name) => {
                column.collation = catalog.declared_collation(name, column.data_type)?;
            }
            ColumnClause::Default(_) if column.is_generated => {
                return Err(default_and_generated(column));
            }
            ColumnClause::Default(value) => column.default = default_of(column, value, catalog)?,
            ColumnClause::Generated(_) if column.default.is_some() => {
                return Err(default_and_generated(column));
            }
            ColumnClause::Generated(value) => {
                column.default = Some(stored_expression(value)?);
                defined.generated = Some(value.clone());
                column.is_generated = true;
            }
            ColumnClause::Constraint(Constraint {
                name,
                kind: ConstraintKind::Check(condition),
                ..
            }) => {
                defined.checks.push((name.clone(), condition.clone()));
            }
            ColumnClause::Constraint(Constraint {
                name,
                kind: ConstraintKind::PrimaryKey(_),
                ..
            }) => {
                defined.is_key = true;
                defined.key_name = name.as_ref().map(fold).transpose()?;
            }
            // See `constraint`, `serial` and `embedding`.
            ColumnClause::Null
            | ColumnClause::Embed(_)
            | ColumnClause::Constraint(_)
            | ColumnClause::Identity(..) => {}
        }
    }
    Ok(defined)
}

/// Stores the expression of the column `at`, if it is generated. Its calls can be resolved only when all columns are known.
pub(super) fn set_generated(
    table: &mut Collection,
    at: usize,
    value: Option<Expr>,
    catalog: &Snapshot,
) -> Result<()> {
    if let Some(value) = value {
        let value = catalog.with_routine_schemas(&value, Operands::Row(table))?;
        table.columns[at].default = Some(stored_expression(&value)?);
    }
    Ok(())
}

/// Fails with 0A000 if a column of the primary key has a type that keys do not support.
pub fn check_key_types(collection: &Collection) -> Result<()> {
    let types = collection
        .key
        .iter()
        .map(|c| collection.columns[*c].data_type);
    let mut others = types.filter(|t| !nodedb_types::key::is_key_type(t) && !has_composite_key(*t));
    match others.next() {
        None => Ok(()),
        Some(other) => Err(Failure::unsupported(format!(
            "a primary key of type {}",
            other.name()
        ))),
    }
}

fn default_and_generated(column: &Column) -> Failure {
    let name = &column.name;
    let message = format!("both default and generation expression specified for column \"{name}\"");
    Failure::new(SqlState::SyntaxError, message)
}

/// Check constraints with their names: those given, else made of the table's and the column's, as
/// PostgreSQL does.
fn named_checks(
    table: &Collection,
    checks: Vec<(Option<Ident>, Expr)>,
    catalog: &Snapshot,
) -> Result<Vec<Check>> {
    let mut named: Vec<Check> = Vec::new();
    for (given, condition) in budget::ticking(checks) {
        let name = match given {
            Some(ident) => fold(&ident)?,
            None => {
                let read: BTreeSet<String> = names_in(&condition)
                    .into_iter()
                    .filter(|name| table.columns.iter().any(|c| c.name == *name))
                    .collect();
                let mut read = read.into_iter();
                let only = read
                    .next()
                    .filter(|_| read.next().is_none())
                    .unwrap_or_default();
                super::constraint::free_name(&table.name, &only, "check", |name| {
                    named.iter().any(|c| c.name == name)
                })
            }
        };
        if named.iter().any(|check| check.name == name) {
            return Err(Failure::new(
                SqlState::DuplicateObject,
                format!("check constraint \"{name}\" already exists"),
            ));
        }
        let condition = catalog.with_routine_schemas(&condition, Operands::Row(table))?;
        named.push(Check {
            name,
            is_valid: true,
            condition: stored_expression(&condition)?,
        });
    }
    Ok(named)
}

/// Builds a check constraint to add to a table's existing ones.
pub fn check_of(
    collection: &Collection,
    name: Option<&Ident>,
    condition: &Expr,
    catalog: &Snapshot,
) -> Result<Check> {
    let given = (name.cloned(), condition.clone());
    let named = named_checks(collection, vec![given], catalog)?;
    let Some(mut check) = named.into_iter().next() else {
        return Err(Failure::internal("a check constraint without a name"));
    };
    let is_taken = |name: &str| collection.checks.iter().any(|c| c.name == name);
    if name.is_some() && is_taken(&check.name) {
        return Err(Failure::new(
            SqlState::DuplicateObject,
            format!(
                "constraint \"{}\" for relation \"{}\" already exists",
                check.name, collection.name
            ),
        ));
    }
    let numbered = (1..).map(|n| format!("{}{n}", check.name));
    let mut names = std::iter::once(check.name.clone()).chain(numbered);
    if let Some(name) = names.find(|name| !is_taken(name)) {
        check.name = name;
    }
    Ok(check)
}

pub(super) fn set_key(key: &mut Vec<usize>, columns: Vec<usize>, table: &str) -> Result<()> {
    if std::mem::replace(key, columns).is_empty() {
        Ok(())
    } else {
        Err(super::exclusion::second_key(table))
    }
}

/// Converts the `DEFAULT` expression of a column to the SQL text that the catalog stores. `DEFAULT NULL` normally gives
/// `None`. If the column's type is a domain, it gives the text `NULL`, so that it overrides the domain's own default. As in
/// PostgreSQL, it also does for a type with a length or a precision.
pub fn default_of(column: &Column, value: &Expr, catalog: &Snapshot) -> Result<Option<String>> {
    // With its cast, a name is known to be one: dumps write its schema, and put its relation first.
    let value = &match (Registry::of(column.data_type), value) {
        (Some(registry), Expr::Value(own)) if own.clone().into_string().is_some() => {
            ObjectLiteral::cast(value, registry)?
        }
        _ => value.clone(),
    };
    let has_domain = column.domain.is_some() && !column.is_domain_array;
    let keeps_null = has_domain || column.declared().type_modifier() >= 0;
    Ok(default(value, catalog)?.or(keeps_null.then(|| "NULL".to_owned())))
}

/// Returns the text that the catalog stores for a default expression. `None` for NULL, which is equivalent to no default.
pub fn default(value: &Expr, catalog: &Snapshot) -> Result<Option<String>> {
    let meant = |schema: Option<&str>, name: &str| {
        let found = catalog.find(schema, name);
        if catalog.has_relation(&found) {
            found
        } else {
            serial::kept(schema, name)
        }
    };
    let (_, text) = serial::called(
        &type_use::qualified(
            catalog,
            &stored_expression(&catalog.with_routine_schemas(value, Operands::None)?)?,
        ),
        meant,
    );
    Ok(Some(text).filter(|text| !text.eq_ignore_ascii_case("null")))
}

/// The positions of a primary key's columns.
pub(super) fn key_columns(names: &[Ident], columns: &[Column]) -> Result<Vec<usize>> {
    let mut positions = Vec::new();
    for ident in names {
        let name = fold(ident)?;
        let position = columns.iter().position(|c| c.name == name && !c.is_hidden);
        let position = position.ok_or_else(|| {
            Failure::new(
                SqlState::UndefinedColumn,
                format!("column \"{name}\" named in key does not exist"),
            )
        })?;
        if positions.contains(&position) {
            return Err(Failure::new(
                SqlState::DuplicateColumn,
                format!("column \"{name}\" appears twice in primary key constraint"),
            ));
        }
        positions.push(position);
    }
    Ok(positions)
}

/// Resolves the type that is written in a column definition.
pub fn declared(written: &SqlType, catalog: &Snapshot) -> Result<Declared> {
    catalog.declared(written)
}

#[cfg(test)]
pub(crate) mod tests {
    use nodedb_sql::parse::{Statement, parse};
    use nodedb_sql::statement::schema::SchemaStatement;

    use super::*;

    /// Parses the text of one schema statement. Panics if it is another kind of statement.
    pub fn parsed(text: &str) -> Result<SchemaStatement> {
        match parse(text)?.remove(0).statement {
            Statement::Schema(statement) => Ok(*statement),
            other => panic!("{other:?}"),
        }
    }

    pub fn create(text: &str) -> Result<Collection> {
        match parsed(text)? {
            SchemaStatement::CreateTable(create) => collection(&create, &Snapshot::default()),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn the_packages_collection_is_understood() {
        let c = create(
            "CREATE COLLECTION packages (id BIGINT PRIMARY KEY, name TEXT NOT NULL, \
             tenant_id INT, price NUMERIC(10,2), v VARCHAR(5), at TIMESTAMPTZ, \
             location GEOGRAPHY(POINT), area GEOMETRY, embedding VECTOR(384), j JSONB) \
             WITH (engine = 'document_strict')",
        )
        .expect("is supported");
        let types: Vec<_> = c.columns.iter().map(|c| c.data_type.name()).collect();
        assert_eq!(
            types,
            [
                "bigint",
                "text",
                "integer",
                "numeric(10,2)",
                "character varying(5)",
                "timestamp with time zone",
                "geography(Point,4326)",
                "geometry",
                "vector(384)",
                "jsonb"
            ]
        );
        assert_eq!(c.key, [0]);
        assert!(c.columns[0].not_null && c.columns[1].not_null && !c.columns[2].not_null);
        let key = create("CREATE TABLE t (a int, b text, PRIMARY KEY (b))").expect("one key");
        assert_eq!(key.key, [1]);
    }

    #[test]
    fn what_is_not_supported_is_refused_by_name() {
        for (text, code) in [
            ("CREATE TABLE t (a int) WITH (engine = 'nothing')", "0A000"),
            ("CREATE TABLE t (a int) WITH (fillfactor = 5)", "22023"),
            ("CREATE TABLE t (a int, A text)", "42701"),
            (
                "CREATE TABLE t (a int PRIMARY KEY, b int PRIMARY KEY)",
                "42P16",
            ),
            ("CREATE TABLE t (a int, PRIMARY KEY (c))", "42703"),
            ("CREATE TABLE t (a vector(0))", "22023"),
            ("CREATE TABLE t (a nonsense)", "42704"),
            ("CREATE TABLE t (a vector(3) PRIMARY KEY)", "0A000"),
            ("CREATE TABLE other.t (a int)", "3F000"),
        ] {
            let failure = create(text).expect_err(text);
            assert_eq!(failure.code().code(), code, "{text}: {failure}");
        }
    }
}
