//! `CREATE` and `DROP`: from the parsed statement to what the catalog is asked to do.
//!
//! Everything of PostgreSQL's grammar that is not supported is refused by name (Q1), wherever it
//! stands in the statement.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use nodedb_query::catalog::ResultColumn;
use nodedb_sql::name::fold;
use nodedb_types::limits::COLUMNS_MAX;
use nodedb_types::schema::{AtCommit, Check, DOCUMENT};
use nodedb_types::{
    Collection, CollectionId, Column, DataType, Engine, Failure, Result, SchemaVersion, SqlState,
};
use sqlparser::ast::DataType as SqlType;
use sqlparser::ast::{
    CheckConstraint, ColumnDef, ColumnOption, CreateTable, Expr, GeneratedExpressionMode, Ident,
    OnCommit, SqlOption, TableConstraint, Value as SqlValue,
};
use sqlparser::tokenizer::Token;

use super::{options, serial, timeseries};
use crate::catalog::Snapshot;
use crate::catalog::key_value;
use nodedb_sql::parse;
use nodedb_sql::tokens::tokenize;

/// The key of documents in a collection without columns.
const DOCUMENT_KEY: &str = "_id";

pub(crate) fn refuse(present: bool, what: &str) -> Result<()> {
    match present {
        true => Err(Failure::unsupported(what)),
        false => Ok(()),
    }
}

/// A `CREATE TABLE` or `CREATE COLLECTION`; the id is still to be drawn.
pub fn collection(create: &CreateTable, catalog: &Snapshot) -> Result<Collection> {
    let mut collection = defined(create, catalog)?;
    timeseries::complete(&mut collection)?;
    Ok(collection)
}

fn defined(create: &CreateTable, catalog: &Snapshot) -> Result<Collection> {
    refuse_table_clauses(create)?;
    let name = catalog.new_relation(&create.name)?;
    if create.on_commit.is_some() && !name.is_temporary() {
        let message = "ON COMMIT can only be used on temporary tables";
        return Err(Failure::new(SqlState::InvalidTableDefinition, message));
    }
    let given = options::of_new(&create.table_options)?;
    let mut columns = Vec::with_capacity(create.columns.len());
    let (mut key, mut key_name) = (Vec::new(), None);
    let mut seen = BTreeSet::new();
    let mut checks = Vec::new();
    for definition in &create.columns {
        let column_name = fold(&definition.name)?;
        if !seen.insert(column_name.clone()) {
            return Err(Failure::new(
                SqlState::DuplicateColumn,
                format!("column \"{column_name}\" specified more than once"),
            ));
        }
        let defined = column(definition, column_name, catalog)?;
        let own = defined.checks.into_iter();
        checks.extend(own.map(|check| (check.name, check.expr)));
        if defined.is_key {
            set_key(&mut key, vec![columns.len()], &name)?;
            key_name = defined.key_name;
        }
        columns.push(defined.column);
    }
    for constraint in &create.constraints {
        match constraint {
            TableConstraint::Check(check) => {
                checks.push((check.name.clone(), check.expr.clone()));
                continue;
            }
            TableConstraint::Unique(_) | TableConstraint::ForeignKey(_) => continue,
            _ => {}
        }
        let positions = table_constraint(constraint, &columns)?;
        set_key(&mut key, positions, &name)?;
        key_name = self::key_name(constraint)?;
    }
    let engine = given.engine.unwrap_or(Engine::DocumentStrict);
    if engine == Engine::Document {
        documents(&mut columns, &mut key)?;
    }
    check_width(columns.len())?;
    for column in &key {
        columns[*column].not_null = true;
    }
    let mut collection = Collection {
        id: CollectionId(0),
        engine,
        version: SchemaVersion(1),
        checks: named_checks(&name, &columns, checks)?,
        references: Vec::new(),
        key_name,
        added: None,
        at_commit: match create.on_commit {
            None | Some(OnCommit::PreserveRows) => AtCommit::Stays,
            Some(OnCommit::DeleteRows) => AtCommit::LosesRows,
            Some(OnCommit::Drop) => AtCommit::Goes,
        },
        access: Default::default(),
        policies: Default::default(),
        is_audited: given.is_audited.unwrap_or(false),
        options: given.of_engine,
        comments: Default::default(),
        name,
        columns,
        key,
    };
    key_value::apply(&mut collection, true)?;
    check_key_types(&collection)?;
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

pub fn check_width(columns: usize) -> Result<()> {
    match columns > COLUMNS_MAX {
        false => Ok(()),
        true => Err(Failure::new(
            SqlState::TooManyColumns,
            format!("tables can have at most {COLUMNS_MAX} columns"),
        )),
    }
}

/// A table with the columns of a query.
pub fn collection_as(
    mut create: CreateTable,
    shown: &[ResultColumn],
    catalog: &Snapshot,
) -> Result<Collection> {
    refuse(!create.columns.is_empty(), "names in CREATE TABLE AS")?;
    let names = shown.iter().map(|c| Ident::with_quote('"', &c.name));
    // What stands in a table's definition is understood there.
    let int = |name| ColumnDef {
        name,
        data_type: SqlType::Int(None),
        options: Vec::new(),
    };
    create.columns = names.map(int).collect();
    let mut collection = defined(&create, catalog)?;
    for (column, shown) in collection.columns.iter_mut().zip(shown) {
        column.data_type = match shown.data_type {
            // Sums and products know more of their digits than a column of numeric says.
            DataType::Numeric(_) => DataType::Numeric(None),
            DataType::Vector(None) => {
                return Err(Failure::unsupported("a vector column without dimensions"));
            }
            other => other,
        };
    }
    timeseries::apply(&mut collection)?;
    Ok(collection)
}

/// A column's definition.
pub(super) struct Defined {
    pub column: Column,
    pub checks: Vec<CheckConstraint>,
    /// It is the primary key, which may have got a name.
    pub is_key: bool,
    pub key_name: Option<String>,
}

pub(super) fn column(definition: &ColumnDef, name: String, catalog: &Snapshot) -> Result<Defined> {
    let mut defined = Defined {
        column: Column::new(name, data_type(&definition.data_type)?),
        checks: Vec::new(),
        is_key: false,
        key_name: None,
    };
    for option in &definition.options {
        if let ColumnOption::Check(check) = &option.option {
            let mut check = check.clone();
            check.name = option.name.clone().or(check.name);
            defined.checks.push(check);
        } else if column_option(&option.option, &mut defined.column, catalog)? {
            defined.is_key = true;
            defined.key_name = option.name.as_ref().map(fold).transpose()?;
        }
    }
    Ok(defined)
}

/// Fails with 0A000 for a primary key of types that none can have.
pub fn check_key_types(collection: &Collection) -> Result<()> {
    let types = collection
        .key
        .iter()
        .map(|c| collection.columns[*c].data_type);
    let mut others = types.filter(|t| !nodedb_types::key::is_key_type(t));
    match others.next() {
        None => Ok(()),
        Some(other) => Err(Failure::unsupported(format!(
            "a primary key of type {}",
            other.name()
        ))),
    }
}

/// The name given to a primary key.
pub(super) fn key_name(constraint: &TableConstraint) -> Result<Option<String>> {
    match constraint {
        TableConstraint::PrimaryKey(key) => key.name.as_ref().map(fold).transpose(),
        _ => Ok(None),
    }
}

/// Fails with 0A000 for a name that [`kept`] would refuse, as an identifier or inside a literal. Stored expressions
/// get such names by a rename or a `serial` column, and could not be loaded from a dump.
pub fn check_printable(name: &str) -> Result<()> {
    match ["\"\"", "\\\"", "''", "\\'"]
        .iter()
        .any(|pair| name.contains(pair))
    {
        false => Ok(()),
        true => Err(Failure::unsupported(
            "a name with a quote after a backslash or after the same quote",
        )),
    }
}

/// The plan cache's key for a syntax tree. Different literals can be printed alike, so it includes the tree's hash.
pub fn cache_key(tree: &(impl std::fmt::Display + Hash)) -> String {
    let mut hasher = DefaultHasher::new();
    tree.hash(&mut hasher);
    format!("\0{tree}\0{:x}", hasher.finish())
}

/// An expression as text that is parsed to the same expression. Fails with 0A000 where the printer of the SQL parser
/// would change it, as it does for some quotes in literals. Never print an expression of a user in another way.
pub fn kept(expression: &Expr) -> Result<String> {
    let text = expression.to_string();
    match parse::expression(&text) {
        Ok(again) if again == *expression => Ok(text),
        _ => Err(Failure::unsupported(format!(
            "the expression {text} in a definition"
        ))),
    }
}

/// Check constraints with their names: those given, else made of the table's and the column's, as
/// PostgreSQL does.
fn named_checks(
    table: &str,
    columns: &[Column],
    checks: Vec<(Option<Ident>, Box<Expr>)>,
) -> Result<Vec<Check>> {
    let mut named: Vec<Check> = Vec::new();
    for (given, condition) in checks {
        let name = match given {
            Some(ident) => fold(&ident)?,
            None => {
                let words = tokenize(&condition.to_string()).unwrap_or_default();
                let words = words.iter().filter_map(|token| match &token.token {
                    Token::Word(word) => Some(match word.quote_style {
                        Some(_) => word.value.clone(),
                        None => word.value.to_lowercase(),
                    }),
                    _ => None,
                });
                let read: BTreeSet<String> = words
                    .filter(|name| columns.iter().any(|c| c.name == *name))
                    .collect();
                let mut read = read.into_iter();
                let stem = match (read.next(), read.next()) {
                    (Some(column), None) => format!("{table}_{column}_check"),
                    _ => format!("{table}_check"),
                };
                let is_free = |name: &String| !named.iter().any(|c| c.name == *name);
                let numbered = (1..).map(|n| format!("{stem}{n}"));
                let mut names = std::iter::once(stem.clone()).chain(numbered);
                names.find(is_free).unwrap_or(stem)
            }
        };
        if named.iter().any(|check| check.name == name) {
            return Err(Failure::new(
                SqlState::DuplicateObject,
                format!("check constraint \"{name}\" already exists"),
            ));
        }
        named.push(Check {
            name,
            condition: kept(&condition)?,
        });
    }
    Ok(named)
}

/// A check constraint that a table gets beside those that it has.
pub fn check_of(collection: &Collection, constraint: &CheckConstraint) -> Result<Check> {
    let given = (constraint.name.clone(), constraint.expr.clone());
    let named = named_checks(&collection.name, &collection.columns, vec![given])?;
    let Some(mut check) = named.into_iter().next() else {
        return Err(Failure::internal("a check constraint without a name"));
    };
    let is_taken = |name: &str| collection.checks.iter().any(|c| c.name == name);
    if constraint.name.is_some() && is_taken(&check.name) {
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
    match std::mem::replace(key, columns).is_empty() {
        true => Ok(()),
        false => Err(Failure::new(
            SqlState::InvalidTableDefinition,
            format!("multiple primary keys for table \"{table}\" are not allowed"),
        )),
    }
}

fn refuse_table_clauses(create: &CreateTable) -> Result<()> {
    let clauses = [
        (create.or_replace, "CREATE OR REPLACE TABLE"),
        (create.global.is_some(), "GLOBAL or LOCAL"),
        (create.external, "an external table"),
        (create.dynamic, "a dynamic table"),
        (create.transient, "a transient table"),
        (create.volatile, "a volatile table"),
        (create.iceberg, "an Iceberg table"),
        (create.like.is_some(), "LIKE in CREATE TABLE"),
        (create.clone.is_some(), "CLONE"),
        (create.without_rowid, "WITHOUT ROWID"),
        (create.on_cluster.is_some(), "ON CLUSTER"),
        (
            create.primary_key.is_some(),
            "PRIMARY KEY after the columns",
        ),
        (create.order_by.is_some(), "ORDER BY in CREATE TABLE"),
        (create.partition_by.is_some(), "PARTITION BY"),
        (create.cluster_by.is_some(), "CLUSTER BY"),
        (create.clustered_by.is_some(), "CLUSTERED BY"),
        (create.inherits.is_some(), "INHERITS"),
        (create.partition_of.is_some(), "PARTITION OF"),
        (create.for_values.is_some(), "FOR VALUES"),
        (create.strict, "STRICT"),
        (create.comment.is_some(), "COMMENT in CREATE TABLE"),
        (create.file_format.is_some(), "STORED AS"),
        (create.location.is_some(), "LOCATION"),
    ];
    clauses
        .into_iter()
        .try_for_each(|(present, what)| refuse(present, what))
}

/// `name = value` pairs, names folded, values as text.
pub fn key_values(options: &[SqlOption]) -> Result<Vec<(String, String)>> {
    options
        .iter()
        .map(|option| match option {
            SqlOption::KeyValue { key, value } => Ok((fold(key)?, constant(value)?)),
            SqlOption::Ident(name) => Ok((fold(name)?, "true".to_owned())),
            _ => Err(Failure::unsupported("this form of an option")),
        })
        .collect()
}

/// An option's value: a literal or a bare word.
pub fn constant(value: &Expr) -> Result<String> {
    match value {
        Expr::Value(value) => match &value.value {
            SqlValue::SingleQuotedString(text)
            | SqlValue::EscapedStringLiteral(text)
            | SqlValue::DoubleQuotedString(text) => Ok(text.clone()),
            SqlValue::Number(number, _) => Ok(number.clone()),
            SqlValue::Boolean(value) => Ok(value.to_string()),
            _ => Err(bad_option(value)),
        },
        Expr::Identifier(ident) => Ok(ident.value.clone()),
        _ => Err(bad_option(value)),
    }
}

pub(crate) fn bad_option(value: impl std::fmt::Display) -> Failure {
    Failure::new(
        SqlState::InvalidParameterValue,
        format!("{value} is no value for an option"),
    )
}

/// A default as the catalog keeps it; NULL is what a column without one gets.
pub fn default(value: &Expr, catalog: &Snapshot) -> Result<Option<String>> {
    let meant = |schema: Option<&str>, name: &str| {
        let found = catalog.find(schema, name);
        match catalog.has_relation(&found) {
            true => found,
            false => serial::kept(schema, name),
        }
    };
    let (_, text) = serial::called(&kept(value)?, meant);
    Ok(Some(text).filter(|text| !text.eq_ignore_ascii_case("null")))
}

/// Applies a column's option; true when it makes the column the primary key.
fn column_option(option: &ColumnOption, column: &mut Column, catalog: &Snapshot) -> Result<bool> {
    let refused = match option {
        // Constraints are taken from the definition by themselves.
        ColumnOption::Null | ColumnOption::Unique(_) | ColumnOption::ForeignKey(_) => {
            return Ok(false);
        }
        ColumnOption::NotNull => {
            column.not_null = true;
            return Ok(false);
        }
        ColumnOption::PrimaryKey(_) => return Ok(true),
        ColumnOption::Default(value) => {
            if column.is_generated {
                let name = &column.name;
                return Err(Failure::new(
                    SqlState::SyntaxError,
                    format!(
                        "both default and generation expression specified for column \"{name}\""
                    ),
                ));
            }
            column.default = default(value, catalog)?;
            return Ok(false);
        }
        ColumnOption::Generated {
            generation_expr: Some(expression),
            generation_expr_mode: Some(GeneratedExpressionMode::Stored),
            ..
        } => {
            if column.default.is_some() {
                let name = &column.name;
                return Err(Failure::new(
                    SqlState::SyntaxError,
                    format!(
                        "both default and generation expression specified for column \"{name}\""
                    ),
                ));
            }
            column.default = Some(kept(expression)?);
            column.is_generated = true;
            return Ok(false);
        }
        ColumnOption::Generated { .. } => "this form of a generated column",
        ColumnOption::Identity(_) => "an identity column",
        ColumnOption::Collation(_) => "COLLATE",
        ColumnOption::Comment(_) => "COMMENT in CREATE TABLE",
        ColumnOption::OnUpdate(_) => "ON UPDATE",
        ColumnOption::CharacterSet(_) => "CHARACTER SET",
        _ => "this column option",
    };
    Err(Failure::unsupported(refused))
}

/// The key's columns; every other constraint is refused.
pub(super) fn table_constraint(
    constraint: &TableConstraint,
    columns: &[Column],
) -> Result<Vec<usize>> {
    let key = match constraint {
        TableConstraint::PrimaryKey(key) => key,
        _ => return Err(Failure::unsupported("this table constraint")),
    };
    let mut positions = Vec::new();
    for column in &key.columns {
        let Expr::Identifier(ident) = &column.column.expr else {
            return Err(Failure::unsupported("a primary key over an expression"));
        };
        let name = fold(ident)?;
        let position = columns.iter().position(|c| c.name == name);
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

/// A column's type. 0A000 for one that only a cast may name.
pub fn data_type(written: &SqlType) -> Result<DataType> {
    let is_for_casts = match written {
        SqlType::Timestamp(precision, _) => precision.is_some(),
        SqlType::Interval { fields, precision } => fields.is_some() || precision.is_some(),
        // Types of the system catalog, which is computed with as others.
        SqlType::Custom(name, _) => matches!(
            name.to_string().to_lowercase().as_str(),
            "oid" | "name" | "char"
        ),
        _ => false,
    };
    if is_for_casts {
        let name = written.to_string().to_lowercase();
        return Err(Failure::unsupported(format!("a column of type {name}")));
    }
    match nodedb_query::data_type(written)? {
        DataType::Vector(None) => {
            Err(Failure::unsupported("a vector column without dimensions")
                .with_hint("write VECTOR(n)"))
        }
        data_type => Ok(data_type),
    }
}

#[cfg(test)]
mod tests {
    use sqlparser::ast::Statement as Ast;

    use super::*;
    use nodedb_sql::parse::{Statement, parse};

    fn ast(text: &str) -> Ast {
        match parse(text).expect(text).remove(0).statement {
            Statement::Sql(ast) => *ast,
            other => panic!("{other:?}"),
        }
    }

    fn create(text: &str) -> Result<Collection> {
        match ast(text) {
            Ast::CreateTable(create) => collection(&create, &Snapshot::default()),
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
            ("CREATE TABLE t (a vector)", "0A000"),
            ("CREATE TABLE t (a nonsense)", "42704"),
            ("CREATE TABLE t (a vector(3) PRIMARY KEY)", "0A000"),
            ("CREATE TABLE t (a int[][])", "0A000"),
            ("CREATE TABLE other.t (a int)", "3F000"),
        ] {
            let failure = create(text).expect_err(text);
            assert_eq!(failure.code().code(), code, "{text}: {failure}");
        }
    }
}
