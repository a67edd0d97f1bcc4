//! Columns with a sequence of their own: `serial` and its like, and `GENERATED … AS IDENTITY`.
//!
//! As in PostgreSQL they are columns of an integer type that are NOT NULL, with a default that calls the
//! sequence. [`expand`] writes that out before the table is understood.

use nodedb_sql::sql;
use nodedb_sql::statement::sequence::Options;
use nodedb_sql::statement::table::{ColumnClause, ColumnDefinition, CreateTable};
use nodedb_sql::stored::stored_expression;
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::serial::literal;
use nodedb_types::schema::Identity;
use nodedb_types::sequence::{Owner, Sequence};
use nodedb_types::{Collection, Failure, RelationName, Result, SqlState};
use sqlparser::ast;

pub use nodedb_transaction::catalog::serial::{called, kept, new};

/// A serial or identity column, for which a sequence must be created.
pub struct SerialColumn {
    pub(super) column: usize,
    pub(super) identity: Option<Identity>,
    pub(super) options: Options,
}

fn contradiction(what: &str, column: &ColumnDefinition, table: &CreateTable) -> Failure {
    let (column, table) = (&column.name.value, &table.name);
    Failure::new(
        SqlState::SyntaxError,
        format!("{what} for column \"{column}\" of table \"{table}\""),
    )
}

/// The integer type behind `serial` and its like.
fn serial_type(written: &ast::DataType) -> Option<ast::DataType> {
    let ast::DataType::Custom(name, modifiers) = written else {
        return None;
    };
    let ((None, name), []) = (nodedb_sql::name::qualified(name).ok()?, &modifiers[..]) else {
        return None;
    };
    Some(match name.as_str() {
        "smallserial" | "serial2" => ast::DataType::SmallInt(None),
        "serial" | "serial4" => ast::DataType::Integer(None),
        "bigserial" | "serial8" => ast::DataType::BigInt(None),
        _ => return None,
    })
}

/// Replaces the serial and identity columns of a `CREATE TABLE` with plain columns. Returns the changed statement and the
/// list of replaced columns.
pub fn expand(create: &CreateTable) -> Result<(CreateTable, Vec<SerialColumn>)> {
    let mut plain = create.clone();
    let mut found = Vec::new();
    for (at, column) in plain.columns.iter_mut().enumerate() {
        let wrong = |what: &str| contradiction(what, &create.columns[at], create);
        let mut identities = Vec::new();
        for clause in &column.clauses {
            if let ColumnClause::Identity(identity, options) = clause {
                identities.push((*identity, options.clone()));
            }
        }
        let has = |test: fn(&ColumnClause) -> bool| column.clauses.iter().any(test);
        let has_default = has(|clause| matches!(clause, ColumnClause::Default(_)));
        let is_nullable = has(|clause| matches!(clause, ColumnClause::Null));
        let serial = serial_type(&column.data_type);
        let (identity, options) = match (identities.pop(), &serial) {
            (None, None) => continue,
            (None, Some(_)) if has_default => {
                return Err(wrong("multiple default values specified"));
            }
            (None, Some(_)) => (None, Options::default()),
            (Some(_), _) if !identities.is_empty() => {
                return Err(wrong("multiple identity specifications"));
            }
            (Some(_), serial) if has_default || serial.is_some() => {
                return Err(wrong("both default and identity specified"));
            }
            (Some((identity, options)), _) => (Some(identity), options),
        };
        if has(|o| matches!(o, ColumnClause::Generated(_))) {
            return Err(wrong(match identity {
                Some(_) => "both identity and generation expression specified",
                None => "both default and generation expression specified",
            }));
        }
        if is_nullable {
            return Err(wrong("conflicting NULL/NOT NULL declarations"));
        }
        column.data_type = serial.unwrap_or_else(|| column.data_type.clone());
        column.clauses.push(ColumnClause::NotNull);
        found.push(SerialColumn {
            column: at,
            identity,
            options,
        });
    }
    Ok((plain, found))
}

/// Builds the sequences for a new table's serial and identity columns, and sets the columns' defaults. The ids of the
/// sequences are not allocated yet.
pub fn sequences(
    collection: &mut Collection,
    columns: &[SerialColumn],
    catalog: &Snapshot,
) -> Result<Vec<Sequence>> {
    let mut sequences: Vec<Sequence> = Vec::with_capacity(columns.len());
    for serial in columns {
        let column = &collection.columns[serial.column];
        let name = match serial.options.name() {
            Some(name) => catalog.new_relation(name)?,
            None => {
                let own = collection.relation_names();
                let is_taken = |name: &RelationName| {
                    catalog.has_relation(name)
                        || own.contains(name)
                        || sequences.iter().any(|s| s.name == *name)
                };
                collection.name.beside(super::constraint::free_name(
                    &collection.name,
                    &column.name,
                    "seq",
                    |name| is_taken(&collection.name.beside(name)),
                ))
            }
        };
        let mut sequence = new(name);
        let first = serial.options.define(
            &mut sequence,
            None,
            Some(column.data_type),
            nodedb_expr::type_name::data_type,
        )?;
        sequence.first = first.unwrap_or(sequence.start);
        sequence.owner = Some(Owner {
            collection: collection.id,
            column: serial.column,
            is_identity: serial.identity.is_some(),
        });
        let column = &mut collection.columns[serial.column];
        column.identity = serial.identity;
        column.default = Some(next_value(&sequence.name)?);
        sequences.push(sequence);
    }
    Ok(sequences)
}

fn next_value(sequence: &RelationName) -> Result<String> {
    stored_expression(&sql!("nextval({})", literal(sequence)).expr()?)
}
