//! The table options `shard_by` and `shards`. [`nodedb_types::sharding`] describes where they place rows.

use nodedb_sql::name::fold;
use nodedb_sql::parse;
use nodedb_sql::statement::table::CreateTable;
use nodedb_types::sharding::{SHARD_BY, SHARDS, Sharding};
use nodedb_types::{Collection, Failure, Result, SqlState};

use super::columns;

pub(super) const OPTIONS: [&str; 2] = [SHARD_BY, SHARDS];

fn invalid(message: &str) -> Failure {
    Failure::new(SqlState::InvalidParameterValue, message)
}

/// Applies the options `shard_by` and `shards` to a table's definition. Setting one replaces the other. An option whose
/// value is `None` is reset.
pub(super) fn configure(table: &mut Collection, given: &[(String, Option<String>)]) -> Result<()> {
    if given.iter().filter(|(_, value)| value.is_some()).count() > 1 {
        return Err(invalid("only one of shard_by and shards can be specified"));
    }
    for (name, value) in given {
        table.properties.sharding = match value {
            Some(list) if name == SHARD_BY => Sharding::Columns(positions(table, list)?),
            Some(count) if count.eq_ignore_ascii_case("all") => Sharding::Key,
            Some(count) => match count.parse::<u64>() {
                Ok(1) => Sharding::Single,
                Ok(2..) => {
                    let hint = "A table has one shard, or all shards of the data directory.";
                    return Err(Failure::unsupported(format!("shards = {count}")).with_hint(hint));
                }
                _ => return Err(invalid("shards must be 1 or 'all'")),
            },
            None if table.sharding_option().is_some_and(|own| own.0 == *name) => Sharding::Key,
            None => continue,
        };
    }
    Ok(())
}

/// Adds the option `shards = 1` to a new table, for the setting `default_shards`. It leaves a table unchanged that chooses
/// its own sharding or engine, and a partition, which follows its parent.
pub fn default_to_one_shard(table: &mut CreateTable) {
    let chooses = |name: &str| name == "engine" || OPTIONS.contains(&name);
    if table.partition_of.is_none() && !table.options.iter().any(|(name, _)| chooses(name)) {
        table.options.push((SHARDS.to_owned(), "1".to_owned()));
    }
}

fn positions(table: &Collection, list: &str) -> Result<Vec<usize>> {
    let names = parse::names(list).ok().filter(|names| !names.is_empty());
    let mut all = Vec::new();
    for name in names.ok_or_else(|| invalid("shard_by must be a list of columns"))? {
        let name = fold(&name)?;
        let at = columns::require(table, &name)?;
        if all.contains(&at) {
            let message = format!("column \"{name}\" appears twice in shard_by");
            return Err(Failure::new(SqlState::DuplicateColumn, message));
        }
        all.push(at);
    }
    Ok(all)
}
