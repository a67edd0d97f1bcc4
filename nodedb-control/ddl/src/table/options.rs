//! Options of a table: `CREATE TABLE … WITH (…)`, `ALTER TABLE … SET (…)` and `… RESET (…)`.

use std::sync::Arc;

use nodedb_sql::statement::array::ENGINE as ARRAY;
use nodedb_transaction::catalog::key_value::{DURABILITY, TTL};
use nodedb_types::Collection;
use nodedb_types::{Engine, Failure, Result, SqlState};

use super::alter::change_key;
use super::partition::aging;
use super::{array, definition, history, property, rewrite, sharding, timeseries};
use crate::change::{DdlContext, Outcome};
use crate::lake::iceberg::option as iceberg;
use crate::stop::Stop;

fn invalid(message: String) -> Failure {
    Failure::new(SqlState::InvalidParameterValue, message)
}

/// Engines that a table can have, with the names of their own options.
const ENGINES: &[(Engine, &[&str])] = &[
    (Engine::DocumentStrict, &[]),
    (Engine::Kv, &[DURABILITY, TTL]),
    (Engine::Document, &[]),
    (Engine::Columnar, &[]),
    (
        Engine::Timeseries,
        &[
            timeseries::MERGE_POINTS,
            timeseries::PERIOD,
            timeseries::RETENTION,
            timeseries::TIME_COLUMN,
        ],
    ),
];

/// A parsed list of table options, from `WITH`, `SET` or `RESET`.
#[derive(Default, Debug, PartialEq)]
pub struct Given {
    /// Whether writes to the table's rows are recorded in the audit log.
    pub is_audited: Option<bool>,
    pub engine: Option<Engine>,
    /// The table option `history_retention`: how long a system-versioned table keeps old row versions. `None` if the
    /// statement does not mention it, and `Some(None)` if the statement resets it.
    pub history_retention: Option<Option<String>>,
    /// The new value of `TableProperties::iceberg`, if the statement sets or resets that option.
    pub iceberg: Option<Option<String>>,
    /// Whether the options select the `array` engine, whose tables are stored as columnar.
    pub is_array: bool,
    /// The engine-specific options with their values, sorted by name. Options that `RESET` names are not included.
    pub of_engine: Vec<(String, String)>,
    /// The names of the storage engine's options that the statement sets or resets.
    pub names_of_engine: Vec<String>,
    /// PostgreSQL's storage parameters, as names and values. The value is `None` for a parameter that is being reset.
    pub storage: Vec<(String, Option<String>)>,
    /// The table options for offline sync, as (name, value) pairs. The value is `None` for an option listed in `RESET (…)`.
    pub sync: Vec<(String, Option<String>)>,
    /// The options `shard_by` and `shards`, as (name, value) pairs. The value is `None` for an option listed in `RESET (…)`.
    pub sharding: Vec<(String, Option<String>)>,
}

impl Given {
    /// Copies three groups of the parsed options into the definition of `table`: PostgreSQL's storage parameters, the
    /// options for offline sync, and those for sharding.
    pub fn store(&self, table: &mut Collection) -> Result<()> {
        super::sync::configure(table, &self.sync)?;
        sharding::configure(table, &self.sharding)?;
        if let Some(name) = &self.iceberg {
            table.properties.iceberg.clone_from(name);
        }
        let mut given = self.storage.iter();
        given.try_for_each(|(name, value)| {
            property::set(&mut table.properties.storage, name, value.as_deref())
        })
    }
}

/// Parses the table options of `CREATE TABLE … WITH (…)` or `ALTER TABLE … SET (…)`. They are checked against the
/// storage engine `engine`, unless one of the options selects another engine.
pub fn set(options: &[(String, String)], engine: Engine) -> Result<Given> {
    read(
        options.iter().map(|(name, value)| (name, Some(value))),
        engine,
    )
}

/// Parses the option names in `ALTER TABLE … RESET (…)`. `engine` is the table's storage engine.
pub fn reset(names: &[String], engine: Engine) -> Result<Given> {
    read(names.iter().map(|name| (name, None)), engine)
}

fn read<'a>(
    options: impl Iterator<Item = (&'a String, Option<&'a String>)>,
    engine: Engine,
) -> Result<Given> {
    let mut given = Given::default();
    let mut others = Vec::new();
    for (name, value) in options {
        match (
            name.as_str(),
            value.map(|value| value.to_lowercase()).as_deref(),
        ) {
            ("audit", Some("true" | "on" | "yes" | "1")) => given.is_audited = Some(true),
            ("audit", Some("false" | "off" | "no" | "0") | None) => given.is_audited = Some(false),
            ("audit", Some(value)) => {
                let message = format!("invalid value for boolean option \"audit\": {value}");
                return Err(invalid(message));
            }
            ("engine", None) => {}
            (iceberg::OPTION, value) => given.iceberg = Some(iceberg::parse(value)?),
            (history::RETENTION, _) => given.history_retention = Some(value.cloned()),
            ("engine", Some(name)) => {
                given.engine = Some(engine_of(name)?);
                given.is_array = name == ARRAY;
            }
            // Rows have no OIDs.
            ("oids", Some("false" | "off" | "0") | None) => {}
            (name, _) if super::sync::OPTIONS.contains(&name) => {
                given.sync.push((name.to_owned(), value.cloned()))
            }
            (name, _) if sharding::OPTIONS.contains(&name) => {
                given.sharding.push((name.to_owned(), value.cloned()))
            }
            (name, _) if property::is_of_tables(name) => {
                given.storage.push((name.to_owned(), value.cloned()))
            }
            _ => others.push((name, value)),
        }
    }
    let engine = given.engine.unwrap_or(engine);
    let can_be_partitioned =
        matches!(engine, Engine::DocumentStrict | Engine::Columnar) && !given.is_array;
    let own = ENGINES.iter().find(|(of, _)| *of == engine);
    let (engine, own) = if given.is_array {
        (ARRAY, array::OPTIONS)
    } else {
        (engine.name(), own.map_or(&[][..], |(_, names)| names))
    };
    for (name, value) in others {
        // Only the definition tells whether the table is partitioned by time.
        let is_of_partitions = can_be_partitioned && aging::OPTIONS.contains(&name.as_str());
        if !own.contains(&name.as_str()) && !is_of_partitions {
            let message = format!("unrecognized parameter \"{name}\"");
            let mut known = own.to_vec();
            known.extend(["audit", "engine", "fillfactor", iceberg::OPTION]);
            known.extend(sharding::OPTIONS);
            known.sort_unstable();
            let hint = format!(
                "The parameters of a table with the engine {engine} are {}.",
                known.join(", ")
            );
            return Err(invalid(message).with_hint(hint));
        }
        given
            .of_engine
            .extend(value.map(|value| (name.clone(), value.clone())));
        given.names_of_engine.push(name.clone());
    }
    given.of_engine.sort();
    Ok(given)
}

/// Returns the definition that a table has after `SET (…)` or `RESET (…)`.
pub(super) fn applied(ddl: &DdlContext, table: &Collection, given: Given) -> Result<Collection> {
    let retention = given.history_retention.clone();
    let mut changed = definition::with_options(table, given)?;
    if let Some(retention) = retention {
        history::set_retention(ddl, &mut changed, retention)?;
    }
    Ok(changed)
}

/// Runs `ALTER TABLE … SET (…)` or `RESET (…)`. A new key or a new placement of the rows rewrites the table.
pub(super) async fn alter(
    ddl: &DdlContext,
    collection: &Arc<Collection>,
    given: Given,
    stop: &mut Stop,
) -> Result<Outcome> {
    let resets_sync = (given.sync.iter()).any(|(name, value)| name == "sync" && value.is_none());
    let changed = applied(ddl, collection, given)?;
    Box::pin(super::peers::check_return(
        ddl,
        collection,
        &changed,
        resets_sync,
    ))
    .await?;
    Box::pin(super::incremental::check_time_column(
        ddl, collection, &changed,
    ))
    .await?;
    if changed.key != collection.key || changed.columns != collection.columns {
        ddl.check_definitions(&changed)?;
    }
    if changed.key != collection.key {
        change_key(ddl, collection, changed, stop).await?;
    } else if changed.properties.sharding != collection.properties.sharding {
        rewrite::as_owner(ddl, collection, changed, stop).await?;
    } else if changed != **collection {
        ddl.replace(changed).await?;
    }
    Ok(Outcome::Done)
}

fn engine_of(name: &str) -> Result<Engine> {
    if name == ARRAY {
        return Ok(Engine::Columnar);
    }
    let mut known = ENGINES.iter().map(|(engine, _)| *engine);
    if let Some(engine) = known.find(|engine| engine.name() == name) {
        return Ok(engine);
    }
    let names = ENGINES.iter().map(|(engine, _)| engine.name());
    let names = names.chain([ARRAY]);
    let hint = format!("Engines are: {}.", names.collect::<Vec<_>>().join(", "));
    Err(Failure::unsupported(format!("the engine \"{name}\"")).with_hint(hint))
}

#[cfg(test)]
mod tests {
    use nodedb_sql::parse::parse;
    use nodedb_sql::statement::alter_table::Operation;
    use nodedb_sql::statement::schema::SchemaStatement;

    use super::*;
    use crate::table::create::tests::parsed;

    fn altered(text: &str) -> Vec<Result<Option<bool>>> {
        let Ok(SchemaStatement::AlterTable(altered)) = parsed(text) else {
            panic!("{text}");
        };
        let of_one = |operation: &Operation| match operation {
            Operation::SetOptions(options) => set(options, Engine::DocumentStrict),
            Operation::ResetOptions(names) => reset(names, Engine::DocumentStrict),
            other => panic!("{other:?}"),
        };
        altered
            .operations
            .iter()
            .map(|operation| Ok(of_one(operation)?.is_audited))
            .collect()
    }

    #[test]
    fn options_are_set_and_reset() {
        assert_eq!(
            altered("ALTER TABLE t SET (audit = true)"),
            [Ok(Some(true))]
        );
        assert_eq!(
            altered("ALTER TABLE t SET (audit = off)"),
            [Ok(Some(false))]
        );
        assert_eq!(altered("ALTER TABLE t SET (fillfactor = 70)"), [Ok(None)]);
        assert_eq!(altered("ALTER TABLE t RESET (audit)"), [Ok(Some(false))]);
        assert_eq!(
            altered("alter table s.t reset (fillfactor, audit), set (audit = 'on')"),
            [Ok(Some(false)), Ok(Some(true))]
        );
        for (text, code) in [
            ("ALTER TABLE t SET (audit = maybe)", "22023"),
            ("ALTER TABLE t SET (nothing = 5)", "22023"),
            ("ALTER TABLE t RESET (nothing)", "22023"),
            ("ALTER TABLE t SET (engine = nothing)", "0A000"),
        ] {
            let failure = altered(text).remove(0).expect_err(text);
            assert_eq!(failure.code().code(), code, "{text}");
        }
    }

    #[test]
    fn other_words_stay_as_they_are() {
        parse("SELECT reset (a) FROM t").expect("a call");
        parse("ALTER TABLE t RESET ()").expect_err("no name");
    }
}
