//! Builds the query of a level of a request, with those of its embeddings inside.
//!
//! | embedding | becomes |
//! |---|---|
//! | to one | a lateral join. Its row becomes an object, or its columns are spread. |
//! | to many | a subquery that aggregates its rows into an array |
//! | to many, spread | a lateral join that aggregates each column into an array |
//! | `!inner`, or a test for NULL | an `EXISTS` condition, which also serves the count |

use std::rc::Rc;

use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_types::{DataType, Failure, SqlState, Value};

use super::builder::{Builder, Source, all_of, followed};
use super::error::{Error, Result};
use super::filter::{self, Presence};
use super::nesting::Nesting;
use super::query::not_embedded;
use super::relationship::{self, Link, Path, Relationship};
use super::schema::{Relation, qualified};
use super::syntax::{Aggregate, Embedding, Item, Level, OrderTerm, Range, Selected};

/// A column of a level's result.
struct Output {
    name: String,
    value: Sql,
    /// The aggregate that the level computes over the value.
    aggregate: Option<Aggregate>,
    nesting: Nesting,
}

/// The clauses of a level's query.
#[derive(Default)]
pub(super) struct Rows {
    outputs: Vec<Output>,
    from: Sql,
    joins: Sql,
    condition: Sql,
    order: Sql,
    range: Sql,
    /// Whether an output is the bare word `count`. It is an aggregate that groups nothing.
    has_bare_count: bool,
}

/// What the sort keys of a level need to know of one of its embeddings.
struct Joined {
    alias: String,
    is_to_one: bool,
    /// For each output, its name and the name of its column in the join.
    columns: Vec<(String, String)>,
}

fn cast(value: Sql, to: Option<&str>) -> Result<Sql> {
    Ok(match to {
        Some(to) => sql!("CAST({} AS {})", value, Sql::written_type(to)?),
        None => value,
    })
}

fn plain(name: &str, value: Sql) -> Output {
    Output {
        name: name.to_owned(),
        value,
        aggregate: None,
        nesting: Nesting::default(),
    }
}

impl Rows {
    pub(super) fn names(&self) -> Vec<String> {
        self.outputs.iter().map(|own| own.name.clone()).collect()
    }

    /// The names of the outputs, and where they have embedded rows.
    pub(super) fn columns(&self) -> Vec<(String, Nesting)> {
        let column = |own: &Output| (own.name.clone(), own.nesting.clone());
        self.outputs.iter().map(column).collect()
    }

    fn has_aggregate(&self) -> bool {
        self.outputs.iter().any(|own| own.aggregate.is_some())
    }

    pub(super) fn query(&self) -> Result<Sql> {
        let (mut items, mut groups) = (Vec::new(), Vec::new());
        for output in &self.outputs {
            let value = match &output.aggregate {
                Some(own) => {
                    let function = Sql::fill(own.function, &[]);
                    let call = sql!("pg_catalog.{}({})", function, output.value);
                    cast(call, own.cast.as_deref())?
                }
                None => {
                    groups.push(Sql::integer(items.len() + 1));
                    output.value.clone()
                }
            };
            items.push(sql!("{} AS {}", value, Sql::name(&output.name)));
        }
        let groups = if self.has_aggregate() && !groups.is_empty() {
            sql!("GROUP BY {}", Sql::list(groups))
        } else {
            Sql::default()
        };
        Ok(sql!(
            "SELECT {} FROM {} {} WHERE {} {} {} {}",
            Sql::list(items),
            self.from,
            self.joins,
            self.condition,
            groups,
            self.order,
            self.range
        ))
    }

    /// The number of rows that satisfy the conditions, whatever the range is.
    pub(super) fn total(&self) -> Sql {
        let (from, condition) = (&self.from, &self.condition);
        sql!(
            "(SELECT pg_catalog.count(*) FROM {} WHERE {})",
            from,
            condition
        )
    }

    /// The condition that the query has a row. Aggregates without groups always have one.
    fn exists(&self) -> Sql {
        let is_whole =
            self.has_aggregate() && self.outputs.iter().all(|own| own.aggregate.is_some());
        if is_whole || self.has_bare_count {
            return sql!("TRUE");
        }
        let (from, condition) = (&self.from, &self.condition);
        sql!(
            "EXISTS (SELECT 1 FROM {} WHERE {} {})",
            from,
            condition,
            self.range
        )
    }

    /// Gives the outputs names that differ, and takes their aggregates away. Returns what they were before.
    fn take_apart(&mut self) -> Vec<Output> {
        let taken = self
            .outputs
            .iter_mut()
            .zip(1..)
            .map(|(own, number)| Output {
                name: std::mem::replace(&mut own.name, format!("column{number}")),
                value: Sql::name(&own.name),
                aggregate: own.aggregate.take(),
                nesting: std::mem::take(&mut own.nesting),
            });
        taken.collect()
    }

    fn join(&mut self, query: &Sql, alias: &Sql) {
        let join = sql!("LEFT JOIN LATERAL ({}) AS {} ON TRUE", query, alias);
        self.joins.push(join);
    }
}

/// The equalities of a foreign key from `first` to `second`.
fn equalities(link: &Link, first: &Source, second: &Source) -> Vec<Sql> {
    let equal = |(a, b): &(String, String)| sql!("{} = {}", first.column(a), second.column(b));
    link.columns.iter().map(equal).collect()
}

/// One level of a request, and where its rows come from.
pub(super) struct Read<'a> {
    pub level: &'a Level,
    pub source: &'a Source,
    /// The items of the `FROM` clause.
    pub from: Sql,
    /// The conditions that tie the rows to the level above.
    pub links: Vec<Sql>,
    /// The number of levels above.
    pub depth: usize,
}

impl Read<'_> {
    pub(super) fn build(mut self, builder: &mut Builder<'_>) -> Result<Rows> {
        let (level, source) = (self.level, self.source);
        let mut rows = Rows::default();
        for item in &level.items {
            match item {
                Item::All => {
                    let columns = &source.relation.columns;
                    builder.count_terms(columns.len())?;
                    let outputs = columns
                        .iter()
                        .map(|own| plain(&own.0, source.column(&own.0)));
                    rows.outputs.extend(outputs);
                }
                Item::Value(selected) => self.select(builder, &mut rows, selected)?,
            }
        }
        let (mut presences, mut joined) = (Vec::new(), Vec::new());
        for embedding in &level.embeddings {
            let (presence, own) = self.embed(builder, &mut rows, embedding)?;
            if embedding.is_inner {
                self.links.push(presence.repeat(builder)?);
            }
            presences.push(presence);
            joined.push(own);
        }
        for condition in &level.conditions {
            (self.links).push(filter::condition(builder, source, &presences, condition)?);
        }
        for presence in presences {
            builder.parameters.blank(presence.unused.take());
        }
        builder.count_terms(level.order.len())?;
        let keys = (level.order.iter()).map(|term| self.sort_key(builder, &joined, term));
        let keys = keys.collect::<Result<Vec<_>>>()?;
        if !keys.is_empty() {
            rows.order = sql!("ORDER BY {}", Sql::list(keys));
        }
        rows.range = range(builder, level.range)?;
        (rows.from, rows.condition) = (self.from, all_of(self.links));
        Ok(rows)
    }

    fn select(&self, builder: &mut Builder<'_>, rows: &mut Rows, item: &Selected) -> Result<()> {
        builder.count_terms(1)?;
        let relation = &self.source.relation;
        let (value, label) = match &item.field {
            // A constant, so that it can be counted above a spread too.
            None => (sql!("1"), "count"),
            Some(field)
                if field.name == "count"
                    && field.path.is_empty()
                    && relation.type_of("count").is_none()
                    && builder.schema.function_of_row(relation, "count").is_none() =>
            {
                rows.has_bare_count = true;
                (sql!("pg_catalog.count(*)"), "count")
            }
            Some(field) => (builder.field(self.source, field).0, field.label()),
        };
        let label = item.aggregate.as_ref().map_or(label, |own| own.function);
        rows.outputs.push(Output {
            name: item.alias.as_deref().unwrap_or(label).to_owned(),
            value: cast(value, item.cast.as_deref())?,
            aggregate: item.aggregate.clone(),
            nesting: Nesting::default(),
        });
        Ok(())
    }

    /// Builds the query of the rows that a relationship leads to.
    fn related(
        &self,
        builder: &mut Builder<'_>,
        relationship: &Relationship,
        level: &Level,
    ) -> Result<Rows> {
        let (around, depth) = (builder.aliases.len(), self.depth + 1);
        let mut source = |relation: &Rc<Relation>| {
            let alias = builder.alias(format!("{}_{depth}", relation.name));
            Source::new(&alias, relation, false)
        };
        let target = source(&relationship.target);
        let (from, links) = match &relationship.path {
            Path::Direct(link) => (target.table(), equalities(link, self.source, &target)),
            Path::Through { table, near, far } => {
                let table = source(table);
                let mut links = equalities(near, &table, self.source);
                links.extend(equalities(far, &table, &target));
                (
                    sql!("{} CROSS JOIN {}", table.table(), target.table()),
                    links,
                )
            }
            Path::Computed(function) => {
                let call = sql!("{}({})", qualified(&function.name), self.source.row());
                (target.of(&call), Vec::new())
            }
        };
        let read = Read {
            level,
            source: &target,
            from,
            links,
            depth,
        };
        let rows = read.build(builder);
        builder.aliases.truncate(around);
        rows
    }

    /// Adds the outputs of an embedding to `rows`.
    fn embed<'e>(
        &self,
        builder: &mut Builder<'_>,
        rows: &mut Rows,
        embedding: &'e Embedding,
    ) -> Result<(Presence<'e>, Joined)> {
        builder.count_embedding()?;
        let (origin, key) = (&self.source.relation, embedding.key());
        let relationship = relationship::find(builder.schema, origin, embedding)?;
        let (terms, first) = (builder.terms, builder.parameters.values.len());
        let mut inner = self.related(builder, &relationship, &embedding.level)?;
        let parameters = first..builder.parameters.values.len();
        let presence = Presence {
            key,
            condition: inner.exists(),
            terms: 1 + builder.terms - terms,
            unused: (if inner.outputs.is_empty() {
                parameters
            } else {
                0..0
            })
            .into(),
        };
        let mut joined = Joined {
            alias: builder.alias(format!("{}_{key}_{}", origin.name, self.depth + 1)),
            is_to_one: relationship.is_to_one(),
            columns: (inner.names().into_iter().map(|own| (own.clone(), own))).collect(),
        };
        let alias = Sql::name(&joined.alias);
        let array = |of: &Sql| sql!("COALESCE(pg_catalog.jsonb_agg({}.{}), '[]')", alias, of);
        match (embedding.is_spread, joined.is_to_one) {
            _ if inner.outputs.is_empty() => {}
            (false, true) => {
                rows.join(&inner.query()?, &alias);
                let object = sql!("pg_catalog.to_jsonb({}.*)", alias);
                let nesting = Nesting::of_row(inner.columns());
                rows.outputs.push(Output {
                    nesting,
                    ..plain(key, object)
                });
            }
            (false, false) => {
                let (array, query) = (array(&sql!("*")), inner.query()?);
                let array = sql!("(SELECT {} FROM ({}) AS {})", array, query, alias);
                let nesting = Nesting::of_row(inner.columns()).in_array(true);
                rows.outputs.push(Output {
                    nesting,
                    ..plain(key, array)
                });
            }
            (true, false) if inner.has_aggregate() => {
                return Err(
                    Error::new(400, "PGRST127", "Feature not implemented").with_details(
                        "Aggregates are not implemented for one-to-many or many-to-many spreads.",
                    ),
                );
            }
            // The aggregates of a spread are computed over the rows of this level.
            (true, is_to_one) => {
                let (mut outputs, mut query) = (inner.take_apart(), inner.query()?);
                if !is_to_one {
                    let arrays = outputs.iter().map(|own| &own.value);
                    let arrays = Sql::list(arrays.map(|own| sql!("{} AS {}", array(own), own)));
                    query = sql!("SELECT {} FROM ({}) AS {}", arrays, query, alias);
                    // Each row is in all arrays, and counts in the first.
                    for (at, own) in outputs.iter_mut().enumerate() {
                        own.nesting = std::mem::take(&mut own.nesting).in_array(at == 0);
                    }
                }
                rows.join(&query, &alias);
                for (column, renamed) in joined.columns.iter_mut().zip(inner.names()) {
                    column.1 = renamed;
                }
                rows.outputs.extend(outputs.into_iter().map(|own| Output {
                    value: sql!("{}.{}", alias, own.value),
                    ..own
                }));
            }
        }
        Ok((presence, joined))
    }

    fn sort_key(&self, builder: &Builder<'_>, joined: &[Joined], term: &OrderTerm) -> Result<Sql> {
        let mut key = match &term.embedding {
            None => builder.field(self.source, &term.field).0,
            Some(name) => {
                let at = self.level.embedding(name);
                let joined = &joined[at.ok_or_else(|| not_embedded(name))?];
                self.embedded_key(joined, name, term)?
            }
        };
        if term.is_descending {
            key.push(sql!("DESC"));
        }
        match term.nulls_first {
            Some(true) => key.push(sql!("NULLS FIRST")),
            Some(false) => key.push(sql!("NULLS LAST")),
            None => {}
        }
        Ok(key)
    }

    /// The value of a sort key that is an output of the embedding `name`.
    fn embedded_key(&self, joined: &Joined, name: &str, term: &OrderTerm) -> Result<Sql> {
        if !joined.is_to_one {
            let message = format!("A related order on '{name}' is not possible");
            return Err(Error::new(400, "PGRST118", message).with_details(format!(
                "'{}' and '{name}' do not form a many-to-one or one-to-one relationship",
                self.source.relation.name
            )));
        }
        let wanted = &term.field.name;
        let Some((_, column)) = joined.columns.iter().find(|own| own.0 == *wanted) else {
            let message = format!("column {}.{wanted} does not exist", joined.alias);
            return Err(Failure::new(SqlState::UndefinedColumn, message).into());
        };
        let value = sql!("{}.{}", Sql::name(&joined.alias), Sql::name(column));
        Ok(followed(value, None, &term.field).0)
    }
}

fn range(builder: &mut Builder<'_>, range: Range) -> Result<Sql> {
    let mut number = |number| builder.parameter(Value::Int8(number), Some(DataType::Int8));
    let mut clauses = Sql::default();
    if let Some(limit) = range.limit {
        clauses.push(sql!("LIMIT {}", number(limit)?));
    }
    if range.offset > 0 {
        clauses.push(sql!("OFFSET {}", number(range.offset)?));
    }
    Ok(clauses)
}
