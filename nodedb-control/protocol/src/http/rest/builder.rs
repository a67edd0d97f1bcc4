//! What the parts of one statement share: its parameters, the names of its relations, and the limits on its size (B1).

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_types::datatype::table::json::JSON;
use nodedb_types::limits::{
    FETCH_RELATIONS_MAX, NAME_BYTES_MAX, PARAMETERS_MAX, STATEMENT_TERMS_MAX,
};
use nodedb_types::{DataType, Failure, SqlState, Value, budget};

use super::error::{Error, Result};
use super::nesting::Nesting;
use super::schema::{Relation, Schema, qualified};
use super::syntax::{Field, Part};

/// A relation in the `FROM` clause of one level.
pub(super) struct Source {
    pub alias: String,
    pub relation: Rc<Relation>,
    /// The columns that the level has used.
    pub used: RefCell<BTreeSet<String>>,
    /// Whether the rows come from a `WITH` query, and so lack the relation's row type.
    pub is_copy: bool,
}

impl Source {
    pub(super) fn new(alias: &str, relation: &Rc<Relation>, is_copy: bool) -> Source {
        Source {
            alias: alias.to_owned(),
            relation: relation.clone(),
            used: RefCell::default(),
            is_copy,
        }
    }

    /// The item of a `FROM` clause that gives `rows` the alias.
    pub(super) fn of(&self, rows: &Sql) -> Sql {
        sql!("{} AS {}", rows, Sql::name(&self.alias))
    }

    /// The item of a `FROM` clause that reads the relation itself.
    pub(super) fn table(&self) -> Sql {
        self.of(&qualified(&self.relation.name))
    }

    pub(super) fn column(&self, name: &str) -> Sql {
        self.used.borrow_mut().insert(name.to_owned());
        sql!("{}.{}", Sql::name(&self.alias), Sql::name(name))
    }

    /// The whole row, as the argument of a function.
    pub(super) fn row(&self) -> Sql {
        if !self.is_copy {
            return sql!("{}.*", Sql::name(&self.alias));
        }
        let columns = self.relation.columns.iter().map(|own| self.column(&own.0));
        let of = qualified(&self.relation.name);
        sql!("CAST(ROW({}) AS {})", Sql::list(columns), of)
    }
}

/// The parameters of a statement. A text is read as the type that the binder gives its parameter, like a literal.
#[derive(Default)]
pub(super) struct Parameters {
    pub values: Vec<Value>,
    pub hints: Vec<Option<DataType>>,
}

impl Parameters {
    /// Blanks those at these positions, which the statement does not have. Nothing else would give them a type.
    pub(super) fn blank(&mut self, unused: std::ops::Range<usize>) {
        self.values[unused.clone()].fill(Value::Null);
        self.hints[unused].fill(Some(DataType::Text(None)));
    }
}

pub(super) struct Builder<'s> {
    pub schema: &'s Schema,
    pub parameters: Parameters,
    /// The aliases of the relations around the level that is being built.
    pub aliases: Vec<String>,
    /// The filters, columns and sort keys so far. Those that the statement repeats count each time.
    pub terms: usize,
    embeddings: usize,
    /// The columns of the root level, once that is built.
    pub columns: Vec<(String, Nesting)>,
}

impl<'s> Builder<'s> {
    pub(super) fn new(schema: &'s Schema) -> Builder<'s> {
        Builder {
            schema,
            parameters: Parameters::default(),
            aliases: Vec::new(),
            terms: 0,
            embeddings: 0,
            columns: Vec::new(),
        }
    }

    pub(super) fn count_terms(&mut self, more: usize) -> Result<()> {
        budget::spend(more);
        self.terms += more;
        if self.terms > STATEMENT_TERMS_MAX {
            let message = format!("the request has more than {STATEMENT_TERMS_MAX} terms");
            return Err(Error::too_large(message));
        }
        Ok(())
    }

    pub(super) fn count_embedding(&mut self) -> Result<()> {
        self.embeddings += 1;
        if self.embeddings > FETCH_RELATIONS_MAX {
            let message = format!("the request has more than {FETCH_RELATIONS_MAX} embeddings");
            return Err(Error::too_large(message));
        }
        Ok(())
    }

    pub(super) fn parameter(&mut self, value: Value, hint: Option<DataType>) -> Result<Sql> {
        let Parameters { values, hints } = &mut self.parameters;
        if values.len() == PARAMETERS_MAX {
            let message = format!("the request has more than {PARAMETERS_MAX} separate values");
            return Err(Error::too_large(message));
        }
        values.push(value);
        hints.push(hint);
        Ok(Sql::parameter(values.len()))
    }

    /// A parameter whose type follows from its place.
    pub(super) fn text(&mut self, text: impl Into<String>) -> Result<Sql> {
        self.parameter(Value::Text(text.into()), None)
    }

    /// The rows of a JSON array of objects as a relation with these columns. `array` is its text.
    pub(super) fn records(
        &mut self,
        array: String,
        alias: &str,
        columns: &[(&str, DataType)],
    ) -> Result<Sql> {
        let array = self.parameter(Value::Text(array), Some(JSON))?;
        let columns = columns.iter();
        let columns = columns.map(|(name, of)| sql!("{} {}", Sql::name(name), Sql::data_type(of)));
        Ok(sql!(
            "pg_catalog.json_to_recordset({}) AS {} ({})",
            array,
            Sql::name(alias),
            Sql::list(columns)
        ))
    }

    /// The value of the type `of` that a JSON text stands for, as `json_to_record` finds it. The parameter gets `hint`.
    pub(super) fn json(&mut self, json: &str, of: DataType, hint: Option<DataType>) -> Result<Sql> {
        let text = match (json.as_bytes().first(), of) {
            (Some(b'n'), _) => return self.parameter(Value::Null, hint),
            _ if of.is_json() => json.to_owned(),
            (Some(b'"'), _) => serde_json::from_str(json).map_err(|error| {
                let message = "invalid input syntax for type json";
                Failure::new(SqlState::InvalidTextRepresentation, message)
                    .with_detail(error.to_string())
            })?,
            (_, DataType::Array(_) | DataType::Record(_)) => {
                let array = ["[{\"value\":", json, "}]"].concat();
                let rows = self.records(array, "member", &[("value", of)])?;
                return Ok(sql!("(SELECT \"member\".\"value\" FROM {})", rows));
            }
            _ => json.to_owned(),
        };
        self.parameter(Value::Text(text), hint)
    }

    /// Takes `wanted` as the alias of a relation, or else one that hides no other. Errors about columns show it.
    pub(super) fn alias(&mut self, wanted: String) -> String {
        let is_free = |own: &String| own.len() <= NAME_BYTES_MAX && !self.aliases.contains(own);
        let numbered = (0..).map(|number| format!("relation_{number}"));
        let alias = [wanted].into_iter().chain(numbered).find(is_free);
        let alias = alias.unwrap_or_default();
        self.aliases.push(alias.clone());
        alias
    }

    /// The value of a field, and its type if that is known.
    pub(super) fn field(&self, source: &Source, field: &Field) -> (Sql, Option<DataType>) {
        let (schema, relation) = (self.schema, &source.relation);
        let (value, of) = match relation.type_of(&field.name) {
            None if let Some(function) = schema.function_of_row(relation, &field.name) => (
                sql!("{}({})", qualified(&function.name), source.row()),
                schema.data_type(&function.returns),
            ),
            of => (source.column(&field.name), of),
        };
        followed(value, of, field)
    }
}

/// Follows the path of `field` into a value of the type `of`. Returns the result and its type.
pub(super) fn followed(
    mut value: Sql,
    mut of: Option<DataType>,
    field: &Field,
) -> (Sql, Option<DataType>) {
    if !field.path.is_empty() && !of.is_some_and(|own| own.is_json()) {
        (value, of) = (
            sql!("pg_catalog.to_jsonb({})", value),
            Some(DataType::Jsonb),
        );
    }
    for step in &field.path {
        // As a constant, because an index on the expression has one.
        let part = match &step.part {
            Part::Key(key) => Sql::string(key),
            Part::Index(index) => Sql::integer(*index),
        };
        if step.gives_text {
            (value, of) = (sql!("({} ->> {})", value, part), Some(DataType::Text(None)));
        } else {
            value = sql!("({} -> {})", value, part);
        }
    }
    (value, of)
}

/// The text of an array with these elements.
pub(super) fn array_text<T: AsRef<str>>(elements: impl IntoIterator<Item = T>) -> String {
    let quoted = |own: T| {
        let escaped = own.as_ref().replace('\\', "\\\\").replace('"', "\\\"");
        format!("\"{escaped}\"")
    };
    let elements: Vec<String> = elements.into_iter().map(quoted).collect();
    format!("{{{}}}", elements.join(","))
}

/// The conjunction of conditions, which is true if there are none.
pub(super) fn all_of(conditions: Vec<Sql>) -> Sql {
    if conditions.is_empty() {
        sql!("TRUE")
    } else {
        Sql::join(" AND ", conditions)
    }
}
