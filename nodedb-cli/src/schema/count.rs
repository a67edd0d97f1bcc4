//! Counts, in the real database, the rows that each step would reject or lose.
//!
//! The earlier steps have not run there. So a table is read through subqueries that rename, add and convert its columns as
//! those steps would. A count stays open if its query fails, for example because it needs a new function.

use std::collections::{BTreeSet, HashMap};

use anyhow::Result;
use tokio_postgres::Client;

use super::rehearsal::Relation;
use super::step::{Rows, Step, type_of};
use crate::dump::ask;
use crate::dump::item::{Catalog, Kind};
use crate::guard;
use crate::words::{bare, identifiers};

/// Where the rows of a table are in the real database.
struct Source {
    name: String,
    /// The real name of each column, by its name after the declared renames.
    columns: HashMap<String, String>,
    /// The columns that steps have given new values, with their expressions.
    assignments: Vec<(String, String)>,
}

impl Source {
    /// The relation for `FROM`, as far as the SQL text `reader` needs its columns. `clause` follows the table's name.
    fn relation(&self, reader: &str, clause: &str) -> String {
        let (mut needed, mut assignments) = (identifiers(reader), Vec::new());
        for (column, value) in self.assignments.iter().rev() {
            if needed.contains(&bare(column)) {
                needed.extend(identifiers(value));
                assignments.push((column, value));
            }
        }
        let mut from = format!("{}{clause}", self.name);
        if self.columns.iter().any(|(new, old)| new != old) {
            let list = Vec::from_iter(
                self.columns
                    .iter()
                    .map(|(new, old)| format!("{old} AS {new}")),
            );
            from = format!("(SELECT {} FROM {from})", list.join(", "));
        }
        let mut columns = BTreeSet::from_iter(self.columns.keys());
        for (column, value) in assignments.into_iter().rev() {
            columns.remove(column);
            let others = String::from_iter(columns.iter().flat_map(|own| [own.as_str(), ", "]));
            from = format!("(SELECT {others}{value} AS {column} FROM {from} t)");
            columns.insert(column);
        }
        from
    }
}

/// The names by which a query could call a routine through a user's operator or cast. A cast can be implicit, but one of
/// its sides is a user's type. So it needs the name of such a type, or of a column that has one.
fn indirect_calls(catalog: &Catalog) -> Vec<String> {
    let starting = |word: &'static str| {
        let all = catalog.of_kind(Kind::Replaceable);
        all.filter(move |own| own.key.starts_with(word))
    };
    let mut names = Vec::from_iter(starting("OPERATOR ").take(1).map(|_| "operator".to_owned()));
    let casts = Vec::from_iter(starting("CAST ").filter(|own| own.sql.contains(" WITH FUNCTION ")));
    if casts.is_empty() {
        return names;
    }
    for item in &catalog.items {
        let is_named = match item.kind {
            Kind::Enum | Kind::Domain | Kind::Composite => true,
            Kind::Column => type_of(item).contains('.'),
            // Any relation is also a type.
            Kind::Table | Kind::View | Kind::MaterializedView => {
                casts.iter().any(|own| own.key.contains(&item.key))
            }
            _ => false,
        };
        names.extend(is_named.then(|| bare(&item.name)));
    }
    names
}

pub struct Counter<'a> {
    client: &'a Client,
    /// The schema of the real database.
    catalog: &'a Catalog,
    /// By the names of the tables after the declared renames.
    sources: HashMap<String, Source>,
    /// The names by which a query could call a user's routine with the rights of this session (S3).
    routines: BTreeSet<String>,
    /// The tables that have gained or lost a partition with rows. The real database does not show which rows they have then.
    regrouped: BTreeSet<String>,
}

impl<'a> Counter<'a> {
    /// `original` and `renamed` are the relations before and after the declared renames, by their OIDs.
    pub fn new(
        client: &'a Client,
        catalog: &'a Catalog,
        original: &HashMap<String, Relation>,
        renamed: &HashMap<String, Relation>,
    ) -> Counter<'a> {
        let mut sources = HashMap::new();
        for (old, new) in original
            .iter()
            .filter_map(|(oid, old)| Some((old, renamed.get(oid)?)))
        {
            let columns = old.columns.iter();
            let source = Source {
                name: old.name.clone(),
                columns: columns
                    .filter_map(|(number, name)| {
                        Some((new.columns.get(number)?.clone(), name.clone()))
                    })
                    .collect(),
                assignments: Vec::new(),
            };
            sources.insert(new.name.clone(), source);
        }
        let mut routines =
            BTreeSet::from_iter(catalog.of_kind(Kind::Routine).map(|own| bare(&own.name)));
        // These run a text as a query.
        routines.extend(["ts_rewrite", "ts_stat", "ts_stat_vectors"].map(String::from));
        routines.extend(indirect_calls(catalog));
        if catalog
            .of_kind(Kind::DomainRule)
            .any(|rule| !identifiers(&rule.body).is_disjoint(&routines))
        {
            let types = catalog
                .of_kind(Kind::Domain)
                .chain(catalog.of_kind(Kind::Composite));
            routines.extend(types.map(|own| bare(&own.name)));
        }
        Counter {
            client,
            catalog,
            sources,
            routines,
            regrouped: BTreeSet::new(),
        }
    }

    /// Makes the later counts see the effect of a step.
    pub fn follow(&mut self, step: &Step) {
        let table = step.table.as_deref().unwrap_or_default();
        if step.creates_table {
            self.sources.remove(table);
        }
        self.regrouped
            .extend(step.moved.iter().flat_map(|own| own.parents.clone()));
        if let (Some(assignment), Some(source)) = (&step.assignment, self.sources.get(table)) {
            let name = source.name.clone();
            for own in self.sources.values_mut() {
                if own.name == name
                    || self
                        .catalog
                        .tables_above(&own.name)
                        .contains(&name.as_str())
                {
                    own.assignments.push(assignment.clone());
                }
            }
        }
    }

    /// Counts the rows for which a step fails. Returns `None` if it is not known whether there are any.
    pub async fn rejected(&self, step: &Step, rows: &Rows) -> Result<Option<u64>> {
        if step.table.iter().any(|own| self.regrouped.contains(own))
            || matches!(rows, Rows::Orphans { parent, .. } if self.regrouped.contains(parent))
        {
            return Ok(None);
        }
        let count = self.count(step, rows, "").await?;
        Ok(count.filter(|count| *count > 0 || !step.may_reject_more))
    }

    /// Counts the rows in which a step loses data, including their old versions.
    pub async fn lost(&self, step: &Step, rows: &Rows) -> Result<Option<u64>> {
        let source = step.table.as_ref().and_then(|own| self.sources.get(own));
        let versioning = source.and_then(|own| self.catalog.versioning(&own.name));
        self.count(
            step,
            rows,
            versioning.map_or("", |_| " FOR SYSTEM_TIME ALL"),
        )
        .await
    }

    /// Counts rows of a step's table, which is read with `clause` after its name. Returns `None` if that is not possible.
    async fn count(&self, step: &Step, rows: &Rows, clause: &str) -> Result<Option<u64>> {
        if let Rows::OfDomain { domain, check } = rows {
            return self.of_domain(domain, check).await;
        }
        let Some(source) = step
            .table
            .as_ref()
            .and_then(|table| self.sources.get(table))
        else {
            return Ok(None);
        };
        let (select, rest) = match rows {
            Rows::Where(condition) => ("count(*)", format!("WHERE {condition}")),
            Rows::Duplicates { keys, condition } => {
                ("count(*) - 1", format!("WHERE {condition} GROUP BY {keys}"))
            }
            Rows::Orphans {
                condition,
                parent,
                matches,
            } => {
                let parent = self
                    .sources
                    .get(parent)
                    .map(|own| own.relation(matches, ""));
                let unmatched = parent
                    .map(|from| format!("AND NOT EXISTS (SELECT FROM {from} p WHERE {matches})"));
                (
                    "count(*)",
                    format!("WHERE {condition} {}", unmatched.unwrap_or_default()),
                )
            }
            Rows::Unconvertible { column, to, casts } => {
                let is_unchanged = source.assignments.iter().all(|own| own.0 != *column);
                let Some(column) = source.columns.get(column).filter(|_| is_unchanged) else {
                    return Ok(None);
                };
                let using = if casts.is_empty() {
                    String::new()
                } else {
                    format!("USING {column}{casts}")
                };
                return Ok(self
                    .preview(
                        &source.name,
                        &format!("ALTER COLUMN {column} TYPE {to} {using}"),
                    )
                    .await);
            }
            Rows::OfDomain { .. } | Rows::Unknown => return Ok(None),
        };
        let from = source.relation(&rest, clause);
        let query = format!(
            "SELECT coalesce(sum(n), 0) FROM (SELECT {select} AS n FROM {from} t {rest}) x"
        );
        Ok(match (self.number(&query).await?, rows) {
            // The preview runs a routine with the rights of the table's owner.
            (None, Rows::Where(condition)) if from == source.name => {
                self.preview(&from, &format!("ADD CHECK (NOT ({condition}))"))
                    .await
            }
            (number, _) => number,
        })
    }

    async fn of_domain(&self, domain: &str, check: &str) -> Result<Option<u64>> {
        let mut total = Some(0);
        for item in self
            .catalog
            .items
            .iter()
            .filter(|own| own.body.contains(domain))
        {
            let (column, table) = (&item.name, item.table());
            let count = match item.kind {
                Kind::Column if self.catalog.is_partitioned(table) => continue,
                Kind::Column if type_of(item) == domain => {
                    self.number(&format!("SELECT count(*) FROM (SELECT {column} AS value FROM {table}) t WHERE NOT {check}")).await?
                }
                Kind::Column | Kind::Domain | Kind::Composite => None,
                _ => continue,
            };
            total = total.zip(count).map(|(total, count)| total + count);
        }
        Ok(total)
    }

    async fn number(&self, query: &str) -> Result<Option<u64>> {
        if !identifiers(query).is_disjoint(&self.routines) {
            return Ok(None);
        }
        // A policy must not make a count too low.
        let begin = format!("BEGIN READ ONLY; {}", guard::local(guard::READING));
        ask(self.client, &begin).await?;
        let rows = ask(self.client, query).await;
        ask(self.client, "ROLLBACK").await?;
        Ok(rows
            .ok()
            .and_then(|rows| rows.first()?.text(0).parse().ok()))
    }

    /// The rows for which `EXPLAIN ALTER TABLE` says that an action fails, in a table or in all its partitions.
    async fn preview(&self, table: &str, action: &str) -> Option<u64> {
        let mut total = 0;
        for name in self
            .catalog
            .of_kind(Kind::Table)
            .map(|own| own.key.as_str())
        {
            if !self.catalog.is_partitioned(name)
                && (name == table || self.catalog.tables_above(name).contains(&table))
            {
                let lines = ask(self.client, &format!("EXPLAIN ALTER TABLE {name} {action}"))
                    .await
                    .ok()?;
                let count = lines
                    .last()?
                    .text(0)
                    .trim_start()
                    .strip_prefix("Fails for: ");
                total += count.unwrap_or("0").parse::<u64>().ok()?;
            }
        }
        self.catalog
            .get(table)
            .filter(|own| own.kind == Kind::Table)
            .map(|_| total)
    }
}
