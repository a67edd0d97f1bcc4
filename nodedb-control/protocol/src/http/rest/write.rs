//! Builds the `INSERT`, `UPDATE` or `DELETE` of a request.

use std::collections::BTreeSet;

use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_types::limits::{NAME_BYTES_MAX, PARAMETERS_MAX};
use nodedb_types::{DataType, Failure, SqlState, Value};

use super::builder::{Builder, Source, all_of};
use super::error::{Error, Result};
use super::filter;
use super::payload::{self, Members, Payload};
use super::query::Query;
use super::request::Request;
use super::schema::{Schema, qualified};
use super::syntax::{Condition, Operation, Range};

/// A write without its `RETURNING` clause.
pub(super) struct Write {
    /// `None` for an update of no columns.
    pub statement: Option<Sql>,
    /// The columns by which an insert finds a row that exists already. It does not look if there are none.
    pub conflict: BTreeSet<String>,
}

/// The parts of a request that a write is built from.
pub(super) struct Writer<'a, 's> {
    pub builder: &'a mut Builder<'s>,
    pub request: &'a Request,
    pub query: &'a Query,
    pub target: &'a Source,
}

pub(super) fn key_mismatch() -> Error {
    let message = "Payload values do not match URL in primary key column(s)";
    Error::new(400, "PGRST115", message)
}

fn names<'n>(all: impl IntoIterator<Item = &'n str>) -> Sql {
    Sql::list(all.into_iter().map(Sql::name))
}

fn on_conflict(key: &BTreeSet<String>, updated: &[(&str, DataType)]) -> Sql {
    let key = names(key.iter().map(|own| &**own));
    if updated.is_empty() {
        return sql!("ON CONFLICT ({}) DO NOTHING", key);
    }
    let set = |own: &(&str, DataType)| sql!("{} = excluded.{}", Sql::name(own.0), Sql::name(own.0));
    let assignments = Sql::list(updated.iter().map(set));
    sql!("ON CONFLICT ({}) DO UPDATE SET {}", key, assignments)
}

impl Writer<'_, '_> {
    /// The columns that a payload writes. Fails with PGRST204 for a key that is none.
    fn columns<'p>(&mut self, payload: &'p Payload<'_>) -> Result<Vec<(&'p str, DataType)>> {
        self.builder.count_terms(payload.keys.len())?;
        let relation = &self.target.relation;
        let is_name = |key: &str| (1..=NAME_BYTES_MAX).contains(&key.len()) && !key.contains('\0');
        let column = |key: &'p String| match relation.type_of(key) {
            Some(of) => Ok((&**key, of)),
            None if relation.has_documents && is_name(key) => Ok((&**key, DataType::Jsonb)),
            None => {
                let message = format!(
                    "Could not find the '{key:.200}' column of '{}' in the schema cache",
                    relation.name
                );
                Err(Error::new(400, "PGRST204", message))
            }
        };
        payload.keys.iter().map(column).collect()
    }

    /// The value that a row gives to a column.
    fn value(&mut self, row: &Members<'_>, (name, of): (&str, DataType)) -> Result<Sql> {
        // The field of a document gives its parameter no type.
        let hint = (of == DataType::Jsonb).then_some(of);
        let is_column = self.target.relation.type_of(name).is_some();
        match row.get(name) {
            Some(json) => self.builder.json(json, of, hint),
            None if is_column && self.request.preferences.has("missing", "default") => {
                Ok(sql!("DEFAULT"))
            }
            None => self.builder.parameter(Value::Null, hint),
        }
    }

    fn condition(&mut self) -> Result<Sql> {
        let conditions = self.query.root.conditions.iter();
        let conditions =
            conditions.map(|own| filter::condition(self.builder, self.target, &[], own));
        conditions.collect::<Result<_>>().map(all_of)
    }

    /// Fails with 42703 for a filter that names an embedding. In a document it would be a missing field, and so be NULL.
    fn check_filters(&self, conditions: &[Condition]) -> Result<()> {
        let relation = &self.target.relation;
        conditions.iter().try_for_each(|condition| match condition {
            Condition::Group { parts, .. } => self.check_filters(parts),
            Condition::Filter(field, _)
                if relation.has_documents
                    && relation.type_of(&field.name).is_none()
                    && self.query.root.embedding(&field.name).is_some() =>
            {
                let message = format!("column {}.{} does not exist", relation.name, field.name);
                Err(Failure::new(SqlState::UndefinedColumn, message).into())
            }
            Condition::Filter(..) => Ok(()),
        })
    }

    /// The `WHERE` condition of an update or a deletion. Fails with 21000 if there is no filter.
    fn chosen_rows(&mut self, command: &str) -> Result<Sql> {
        // It may be meant as a filter on a column of that name, without which more rows would change.
        let unused = [
            self.query.ignored.as_deref(),
            self.query.on_conflict.as_ref().map(|_| "on_conflict"),
            (self.query.columns.as_ref().filter(|_| command == "DELETE")).map(|_| "columns"),
        ];
        if let Some(name) = unused.into_iter().flatten().next() {
            let message =
                format!("the parameter \"{name}\" would have no effect on this {command}");
            let hint = "To filter by a column of this name, put the name in double quotes.";
            return Err(Error::new(400, "PGRST100", message).with_hint(hint.to_owned()));
        }
        self.check_filters(&self.query.root.conditions)?;
        if self.query.root.range.offset > 0 {
            return Err(Failure::unsupported("an offset in an update or a deletion").into());
        }
        if self.query.root.conditions.is_empty() {
            let code = SqlState::CardinalityViolation.code();
            return Err(Error::new(
                400,
                code,
                format!("{command} requires a WHERE clause"),
            ));
        }
        self.condition()
    }

    /// An insert of all rows of a payload from one parameter. The rows have the alias of the target.
    fn insert_records(
        &mut self,
        payload: &Payload<'_>,
        columns: &[(&str, DataType)],
    ) -> Result<Sql> {
        let rows = (self.builder).records(payload.array(), &self.target.alias, columns)?;
        let (table, list) = (self.target.table(), names(columns.iter().map(|own| own.0)));
        Ok(sql!(
            "INSERT INTO {} ({}) SELECT {} FROM {}",
            table,
            list,
            list,
            rows
        ))
    }

    /// An insert with a parameter for each value. Only this form can give some rows a column's default.
    fn insert_values(
        &mut self,
        payload: &Payload<'_>,
        columns: &[(&str, DataType)],
    ) -> Result<Sql> {
        if payload.rows.len() * columns.len() > PARAMETERS_MAX {
            let message = format!("the rows have more than {PARAMETERS_MAX} values and defaults");
            return Err(
                Error::too_large(message).with_hint("Send fewer rows at a time.".to_owned())
            );
        }
        let mut rows = Vec::new();
        for row in &payload.rows {
            let row = payload::members(row)?;
            let values = columns.iter().map(|column| self.value(&row, *column));
            rows.push(sql!("({})", Sql::list(values.collect::<Result<Vec<_>>>()?)));
        }
        let (table, list) = (self.target.table(), names(columns.iter().map(|own| own.0)));
        Ok(sql!(
            "INSERT INTO {} ({}) VALUES {}",
            table,
            list,
            Sql::list(rows)
        ))
    }

    pub(super) fn insert(&mut self, payload: &Payload<'_>) -> Result<Write> {
        let (columns, preferences) = (self.columns(payload)?, &self.request.preferences);
        let needs_defaults = payload.has_gaps && preferences.has("missing", "default");
        let mut statement = if columns.is_empty() {
            let count = Value::Int8(payload.rows.len() as i64);
            let count = self.builder.parameter(count, Some(DataType::Int8))?;
            let table = self.target.table();
            sql!(
                "INSERT INTO {} SELECT FROM pg_catalog.generate_series(1, {})",
                table,
                count
            )
        } else if needs_defaults || payload.rows.len() == 1 {
            self.insert_values(payload, &columns)?
        } else {
            self.insert_records(payload, &columns)?
        };
        let conflict = match (preferences.get("resolution"), &self.query.on_conflict) {
            (None, _) => BTreeSet::new(),
            (_, Some(named)) => named.iter().cloned().collect(),
            (_, None) => self.builder.schema.key_of(&self.target.relation),
        };
        if !conflict.is_empty() {
            let merges = preferences.has("resolution", "merge-duplicates");
            statement.push(on_conflict(&conflict, if merges { &columns } else { &[] }));
        }
        Ok(Write {
            statement: Some(statement),
            conflict,
        })
    }

    /// The upsert of the one row whose primary key the filters give.
    pub(super) fn put(&mut self, payload: &Payload<'_>) -> Result<Write> {
        let (root, columns) = (&self.query.root, self.columns(payload)?);
        if root.range != Range::default() {
            let message = "limit/offset querystring parameters are not allowed for PUT";
            return Err(Error::new(400, "PGRST114", message));
        }
        let equated = root.conditions.iter().map(|condition| match condition {
            Condition::Filter(field, test) if field.path.is_empty() && !test.is_negated => {
                let is_equality = matches!(
                    test.operation,
                    Operation::Compare {
                        operator: "=",
                        quantifier: None,
                        ..
                    }
                );
                is_equality.then(|| field.name.clone())
            }
            _ => None,
        });
        let conflict = self.builder.schema.key_of(&self.target.relation);
        if conflict.is_empty() || equated.collect::<Option<_>>().as_ref() != Some(&conflict) {
            let message =
                "Filters must include all and only primary key columns with 'eq' operators";
            return Err(Error::new(405, "PGRST105", message));
        }
        if !conflict.is_subset(&payload.keys) {
            return Err(key_mismatch());
        }
        let (insert, condition) = (self.insert_records(payload, &columns)?, self.condition()?);
        let clause = on_conflict(&conflict, &columns);
        Ok(Write {
            statement: Some(sql!("{} WHERE {} {}", insert, condition, clause)),
            conflict,
        })
    }

    /// The update with the values of the payload's first row.
    pub(super) fn update(&mut self, payload: &Payload<'_>) -> Result<Write> {
        let (columns, row) = (self.columns(payload)?, payload.first()?);
        let mut statement = None;
        if !columns.is_empty() && !payload.rows.is_empty() {
            let set = |own: &(&str, DataType)| {
                Ok(sql!("{} = {}", Sql::name(own.0), self.value(&row, *own)?))
            };
            let assignments = Sql::list(columns.iter().map(set).collect::<Result<Vec<_>>>()?);
            let (table, rows) = (self.target.table(), self.chosen_rows("UPDATE")?);
            statement = Some(sql!("UPDATE {} SET {} WHERE {}", table, assignments, rows));
        }
        Ok(Write {
            statement,
            conflict: BTreeSet::new(),
        })
    }

    pub(super) fn delete(&mut self) -> Result<Write> {
        let (table, rows) = (self.target.table(), self.chosen_rows("DELETE")?);
        Ok(Write {
            statement: Some(sql!("DELETE FROM {} WHERE {}", table, rows)),
            conflict: BTreeSet::new(),
        })
    }
}

impl Write {
    /// The write as a query that returns these columns of the written rows.
    pub(super) fn returning(&self, target: &Source, columns: &BTreeSet<String>) -> Sql {
        let column = |name: &String| sql!("{} AS {}", target.column(name), Sql::name(name));
        let list = if columns.is_empty() {
            sql!("1")
        } else {
            Sql::list(columns.iter().map(column))
        };
        match &self.statement {
            Some(statement) => sql!("{} RETURNING {}", statement, list),
            None => sql!("SELECT {} FROM {} WHERE FALSE", list, target.table()),
        }
    }

    /// The number of the `written` rows that an upsert has inserted.
    pub(super) fn inserted(&self, schema: &Schema, written: &Source, rows: &Sql) -> Sql {
        if schema.has_xmax(&written.relation) {
            let (from, xmax) = (written.of(rows), written.column("xmax"));
            return sql!(
                "(SELECT pg_catalog.count(*) FROM {} WHERE {} = '0')",
                from,
                xmax
            );
        }
        // The rest of the statement still reads the old rows. A row that another has inserted meanwhile counts as new.
        let old = Sql::name(if written.alias == "old" {
            "older"
        } else {
            "old"
        });
        let equal = |name: &String| sql!("{}.{} = {}", old, Sql::name(name), written.column(name));
        sql!(
            "(SELECT pg_catalog.count(*) FROM {} WHERE NOT EXISTS (SELECT 1 FROM {} AS {} WHERE {}))",
            written.of(rows),
            qualified(&written.relation.name),
            old,
            all_of(self.conflict.iter().map(equal).collect())
        )
    }
}
