//! The schema that a client was generated for (`ndb generate`), and whether the catalog still fits it.
//!
//! The client sends the description of its tables, not a hash of it. So a refusal can name the column, and a column that
//! the client need not know is accepted. Ids and positions are left out: they differ between equal databases.

use std::collections::{HashMap, HashSet};

use nodedb_control::session::{Session, end_user};
use nodedb_query::restricted;
use nodedb_transaction::catalog::Snapshot;
use nodedb_types::access::{Authority, ObjectKind};
use nodedb_types::failure::Object;
use nodedb_types::schema::{Identity, View};
use nodedb_types::{Collection, DataType, Failure, RelationName, Result, SqlState, arrow_map};
use serde::{Deserialize, Serialize};

/// The most columns in a client's schema. It is checked on a worker, without a pause.
const COLUMNS_MAX: usize = 32_768;
/// The longest schema as JSON, bytes.
const BYTES_MAX: usize = 4 << 20;

/// The definitions of the tables and views that a generated client library expects the database to have.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ClientSchema {
    pub tables: Vec<Table>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Table {
    pub schema: String,
    pub name: String,
    /// The names of the primary key's columns, in key order.
    pub key: Vec<String>,
    pub columns: Vec<Column>,
    /// Whether a generated client may only read this relation. This is true for views, materialized views and topics.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub read_only: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Column {
    pub name: String,
    /// The column's type as SQL prints it, such as `character varying(10)`.
    #[serde(rename = "type")]
    pub type_name: String,
    pub nullable: bool,
    /// Whether an insert can omit the column, even if it is not nullable.
    pub default: bool,
    /// Whether the column is generated, so that it cannot be written.
    pub generated: bool,
    /// The type name that query results report for this column. Generators of client code use it. It is ignored when a
    /// client's schema is compared with the catalog.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sent_as: Option<String>,
}

impl Column {
    fn new(name: &str, data_type: DataType) -> Column {
        Column {
            name: name.to_owned(),
            type_name: data_type.name(),
            nullable: true,
            default: false,
            generated: false,
            sent_as: Some(arrow_map::portable_type(data_type).spelling()),
        }
    }

    fn is_required(&self) -> bool {
        !self.nullable && !self.default
    }

    /// What has become of it, if a client that knows it as `known` cannot go on.
    fn difference(&self, known: &Column) -> Option<String> {
        Some(if self.type_name != known.type_name {
            format!("has the type {}, not {}", self.type_name, known.type_name)
        } else if self.nullable != known.nullable {
            let now = if self.nullable {
                "nullable"
            } else {
                "NOT NULL"
            };
            format!("is now {now}")
        } else if self.is_required() && !known.is_required() {
            "no longer has a default".to_owned()
        } else if self.generated && !known.generated {
            "is now generated".to_owned()
        } else {
            return None;
        })
    }
}

impl Table {
    fn of_collection(table: &Collection) -> Table {
        let columns = table.shown().map(|(_, column)| Column {
            nullable: !column.not_null,
            default: column.default.is_some(),
            generated: column.is_generated || column.identity == Some(Identity::Always),
            ..Column::new(&column.name, column.data_type)
        });
        let key = table.key.iter().filter(|_| table.has_primary_key());
        Table {
            schema: table.name.schema().to_owned(),
            name: str::to_owned(&table.name),
            key: key.map(|at| table.columns[*at].name.clone()).collect(),
            columns: columns.collect(),
            read_only: table.materialized.is_some() || table.is_topic(),
        }
    }

    fn of_view(view: &View) -> Table {
        let columns = view.columns.iter();
        Table {
            schema: view.name.schema().to_owned(),
            name: str::to_owned(&view.name),
            key: Vec::new(),
            columns: columns.map(|(name, of)| Column::new(name, *of)).collect(),
            read_only: true,
        }
    }

    fn mismatch(&self, column: Option<&str>, what: &str) -> Failure {
        let relation = format!("relation \"{}\"", self.name);
        let subject = match column {
            Some(column) => format!("column \"{column}\" of {relation}"),
            None => relation,
        };
        let message = format!("the client's schema does not match the database: {subject} {what}");
        Failure::new(SqlState::SchemaMismatch, message)
            .with_hint("Run ndb generate again.")
            .with_object(Object {
                table: Some(RelationName::new(&self.schema, &*self.name)),
                column: column.map(str::to_owned),
                constraint: None,
            })
    }

    fn check(&self, catalog: &Snapshot, who: &Authority) -> Result<()> {
        catalog.check_uses(Some(&self.schema))?;
        let name = RelationName::new(&self.schema, &*self.name);
        let table = catalog.collection(&name).filter(|t| !t.id.is_system());
        let actual = match (table, catalog.view(&name)) {
            _ if !is_shown(catalog, who, &name) => {
                return Err(
                    self.mismatch(None, "does not exist, or is closed to restricted sessions")
                );
            }
            (Some(table), _) => Table::of_collection(table),
            (None, Some(view)) => Table::of_view(view),
            (None, None) => return Err(self.mismatch(None, "does not exist")),
        };
        let mut unknown: HashMap<&str, &Column> =
            actual.columns.iter().map(|c| (&*c.name, c)).collect();
        for known in &self.columns {
            let difference = match unknown.remove(&*known.name) {
                Some(column) => column.difference(known),
                None => Some("does not exist".to_owned()),
            };
            if let Some(what) = difference {
                return Err(self.mismatch(Some(&known.name), &what));
            }
        }
        let mut new = actual.columns.iter().filter(|_| !self.read_only);
        if let Some(column) = new.find(|c| c.is_required() && unknown.contains_key(&*c.name)) {
            let what = "is new, NOT NULL and has no default";
            return Err(self.mismatch(Some(&column.name), what));
        }
        if let Some(column) = actual.key.iter().find(|c| !self.key.contains(c)) {
            return Err(self.mismatch(Some(column), "is now in the primary key"));
        }
        match self.key.iter().find(|c| !actual.key.contains(c)) {
            Some(column) => Err(self.mismatch(Some(column), "is no longer in the primary key")),
            None => Ok(()),
        }
    }
}

/// A restricted session learns only of the relations that are open to it, and on which it has a privilege.
pub(crate) fn is_shown(catalog: &Snapshot, who: &Authority, name: &RelationName) -> bool {
    let access = match (catalog.collection(name), catalog.view(name)) {
        _ if !who.is_restricted => return true,
        (Some(table), _) if restricted::is_table_open(table, who) => &table.access,
        (_, Some(view)) if restricted::is_view_open(view) => &view.access,
        _ => return false,
    };
    !access.allows(ObjectKind::Table, who).is_empty()
        || access.parts.iter().any(|grant| who.has_role(grant.to))
}

fn invalid(why: impl std::fmt::Display) -> Failure {
    let message = format!("the client's schema is not valid: {why}");
    Failure::new(SqlState::InvalidParameterValue, message)
}

fn too_large() -> Failure {
    let message = "the client's schema is too large";
    Failure::new(SqlState::ProgramLimitExceeded, message)
        .with_hint("Choose fewer tables with ndb generate --table.")
}

impl ClientSchema {
    /// Describes the tables and views in all schemas that the session may use, sorted by name. Temporary tables, partitions
    /// and history tables are left out.
    pub(crate) fn describe(session: &Session) -> ClientSchema {
        let catalog = session.catalog();
        let who = session.who();
        let may_list = end_user::check_beyond_routines(session).is_ok();
        let is_listed = |name: &RelationName| {
            may_list
                && is_shown(&catalog, &who, name)
                && !name.is_temporary()
                && catalog.check_uses(Some(name.schema())).is_ok()
        };
        let tables = catalog.all_collections().filter(|table| {
            let is_part =
                table.properties.partition.is_some() || table.properties.history_of.is_some();
            !table.id.is_system() && !is_part && is_listed(&table.name)
        });
        let views = catalog.all_views().filter(|view| is_listed(&view.name));
        let tables = tables.map(|table| Table::of_collection(table));
        let mut tables: Vec<Table> = tables.chain(views.map(|v| Table::of_view(v))).collect();
        tables.sort_by(|a, b| (&a.schema, &a.name).cmp(&(&b.schema, &b.name)));
        ClientSchema { tables }
    }

    /// Parses a client schema from JSON text. Fails with 22023 if it is malformed, and with 54000 if it exceeds the limits.
    pub(crate) fn parse(text: &str) -> Result<ClientSchema> {
        if text.len() > BYTES_MAX {
            return Err(too_large());
        }
        ClientSchema::validated(serde_json::from_str(text))
    }

    /// Reads a client schema from a JSON value. Fails like [`ClientSchema::parse`].
    pub(crate) fn from_json(json: serde_json::Value) -> Result<ClientSchema> {
        ClientSchema::validated(serde_json::from_value(json))
    }

    fn validated(read: serde_json::Result<ClientSchema>) -> Result<ClientSchema> {
        let schema = read.map_err(invalid)?;
        let sizes = schema.tables.iter();
        let sizes = sizes.map(|table| table.columns.len().max(table.key.len()).max(1));
        if sizes.sum::<usize>() > COLUMNS_MAX {
            return Err(too_large());
        }
        let mut seen = HashSet::new();
        let mut tables = schema.tables.iter();
        if let Some(table) = tables.find(|table| !seen.insert((&table.schema, &table.name))) {
            return Err(invalid(format!("\"{}\" is listed twice", table.name)));
        }
        Ok(schema)
    }

    /// Compares the schema that a generated client expects with the catalog. Fails with 55N02 at the first difference that
    /// affects the client.
    pub(crate) fn check(&self, session: &Session) -> Result<()> {
        let catalog = session.catalog();
        let who = session.who();
        self.tables.iter().try_for_each(|t| t.check(&catalog, &who))
    }
}
