//! The names that completion offers. They are read at the first Tab that needs them and kept for one prompt, so the
//! prompt appears without a delay and names are never stale.
//!
//! In a transaction a second connection is used, because a query could take the transaction's snapshot or make it fail.

use std::collections::HashMap;
use std::time::Duration;

use nodedb_client::{Client, TransactionState};
use nodedb_types::quote::quoted;
use tokio::runtime::Handle;

use super::context::Relation;
use crate::shell::describe::literal;
use crate::shell::statement::texts;

/// How long a key press waits for the server.
const WAIT_MAX: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Names {
    Relations,
    Views,
    Indexes,
    Sequences,
    Functions,
    Types,
    Schemas,
    Roles,
    Databases,
    Extensions,
    Settings,
    Streams,
    Topics,
    Graphs,
    IndexMethods,
}

pub struct Catalog {
    /// `None` without a connection.
    client: Option<Client>,
    is_in_transaction: bool,
    runtime: Handle,
    /// By the text of the query.
    answers: HashMap<String, Vec<Vec<String>>>,
}

impl Catalog {
    pub fn new(client: Client, state: Option<TransactionState>) -> Catalog {
        Catalog {
            client: state.map(|_| client),
            is_in_transaction: state != Some(TransactionState::Idle),
            runtime: Handle::current(),
            answers: HashMap::new(),
        }
    }

    /// A failure gives no rows.
    fn rows(&mut self, sql: String) -> &[Vec<String>] {
        if !self.answers.contains_key(&sql) {
            let runtime = self.runtime.clone();
            let rows =
                runtime.block_on(async { tokio::time::timeout(WAIT_MAX, self.ask(&sql)).await });
            self.answers
                .insert(sql.clone(), rows.ok().flatten().unwrap_or_default());
        }
        &self.answers[&sql]
    }

    async fn ask(&mut self, sql: &str) -> Option<Vec<Vec<String>>> {
        let client = self.client.as_mut()?;
        if self.is_in_transaction || client.is_closed() {
            *client = client.connect_again(None).await.ok()?;
            self.is_in_transaction = false;
        }
        let sql = crate::shell::qualify::qualified(sql);
        let rows = client.sql(&sql, &[]).await.ok()?.collect().await.ok()?;
        Some(rows.iter().map(texts).collect())
    }

    /// Returns the names of one kind of object in `schema`, or in the search path if that is `None`.
    pub(super) fn names(&mut self, kind: Names, schema: Option<&str>) -> Vec<String> {
        let within = |column: &str| {
            let schema = schema.map_or("ANY (current_schemas(true))".to_owned(), literal);
            format!(
                "{column} IN (SELECT oid FROM pg_catalog.pg_namespace WHERE nspname = {schema})"
            )
        };
        let relations = |kinds: &str| {
            let within = within("relnamespace");
            format!("relname FROM pg_catalog.pg_class WHERE relkind IN ({kinds}) AND {within}")
        };
        let rest = match kind {
            Names::Relations => relations("'r', 'p', 'v', 'm'"),
            Names::Views => relations("'v', 'm'") + " AND relname !~ '^pg_'",
            Names::Indexes => relations("'i', 'I'"),
            Names::Sequences => relations("'S'"),
            Names::Functions => {
                let within = within("pronamespace");
                // `pg_proc` lacks the functions that work without their extension.
                format!(
                    "proname FROM (SELECT proname, pronamespace FROM pg_catalog.pg_proc \
                     UNION ALL SELECT name, 11 FROM pg_catalog.ndb_functions) p WHERE proname !~ '^_' AND {within}"
                )
            }
            Names::Types => format!(
                "format_type(oid, NULL) FROM pg_catalog.pg_type WHERE typtype IN ('b', 'd', 'e', 'r', 'm') \
                 AND typcategory <> 'A' AND {}",
                within("typnamespace")
            ),
            Names::Schemas => "nspname FROM pg_catalog.pg_namespace".to_owned(),
            Names::Roles => "rolname FROM pg_catalog.pg_roles".to_owned(),
            Names::Databases => "datname FROM pg_catalog.pg_database".to_owned(),
            Names::Extensions => "name FROM pg_catalog.pg_available_extensions".to_owned(),
            Names::Settings => "lower(name) FROM pg_catalog.pg_settings".to_owned(),
            Names::Streams => "name FROM pg_catalog.ndb_streams".to_owned(),
            Names::Topics => "name FROM pg_catalog.ndb_topics".to_owned(),
            Names::Graphs => "name FROM pg_catalog.ndb_property_graphs".to_owned(),
            Names::IndexMethods => "amname FROM pg_catalog.pg_am WHERE amtype = 'i' \
                 UNION VALUES ('hnsw'), ('ivfflat')"
                .to_owned(),
        };
        self.rows(format!("SELECT DISTINCT {rest} ORDER BY 1"))
            .concat()
    }

    pub(super) fn columns(&mut self, relation: &Relation) -> Vec<String> {
        let sql = format!(
            "SELECT attname FROM pg_catalog.pg_attribute WHERE attrelid = {} AND attnum > 0 \
             AND NOT attisdropped ORDER BY attnum",
            oid(relation)
        );
        self.rows(sql).concat()
    }

    /// Suggests join conditions between the relation `last` and each relation in `earlier`. They are derived from
    /// single-column foreign keys.
    pub(super) fn join_conditions(&mut self, last: &Relation, earlier: &[Relation]) -> Vec<String> {
        let mut conditions = Vec::new();
        for (from, to) in earlier
            .iter()
            .flat_map(|other| [(last, other), (other, last)])
        {
            let sql = format!(
                "SELECT a.attname, b.attname FROM pg_catalog.pg_constraint k \
                 JOIN pg_catalog.pg_attribute a ON a.attrelid = k.conrelid AND a.attnum = k.conkey[1] \
                 JOIN pg_catalog.pg_attribute b ON b.attrelid = k.confrelid AND b.attnum = k.confkey[1] \
                 WHERE k.conrelid = {} AND k.confrelid = {} AND cardinality(k.conkey) = 1",
                oid(from),
                oid(to)
            );
            for columns in self.rows(sql) {
                let side = |(of, column): (&Relation, &String)| {
                    format!("{}.{}", quoted(&of.alias), quoted(column))
                };
                conditions.push(
                    Vec::from_iter([from, to].into_iter().zip(columns).map(side)).join(" = "),
                );
            }
        }
        conditions
    }
}

/// An expression that is NULL for an unknown relation.
fn oid(relation: &Relation) -> String {
    let parts = relation.schema.iter().chain([&relation.name]);
    let name = Vec::from_iter(parts.map(|part| quoted(part))).join(".");
    format!("to_regclass({})", literal(&name))
}
