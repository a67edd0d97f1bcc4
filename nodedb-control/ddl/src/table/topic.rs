//! `CREATE TOPIC` and the options of `ALTER TOPIC`. Names, owners, privileges and `DROP` are those of tables.

use nodedb_expr::catalog::ResultColumn;
use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_sql::statement::alter_table::Operation;
use nodedb_sql::statement::table::CreateTable;
use nodedb_sql::statement::topic::CreateTopic;
use nodedb_transaction::catalog::system;
use nodedb_transaction::catalog::topic::{self, Partition, Topic};
use nodedb_transaction::persist::{parts, store};
use nodedb_types::access::ObjectKind;
use nodedb_types::properties::TableProperties;
use nodedb_types::schema::PARTITIONS;
use nodedb_types::{Collection, DataType, Engine, Failure, Result, SqlState};

use super::create::collection_as;
use super::definition::free_key_name;
use crate::change::{self, DdlContext, Outcome};
use crate::stop::Stop;

/// An option of `FROM TABLE`: the next offset of each partition, for those whose messages are all deleted.
const NEXT_OFFSETS: &str = "next_offsets";

pub async fn create(ddl: &DdlContext, new: &CreateTopic, stop: &mut Stop) -> Result<Outcome> {
    if new.is_from_table {
        return convert(ddl, new, stop).await;
    }
    let (catalog, options) = (ddl.catalog(), Topic::read(&new.options)?);
    let column =
        |(name, data_type, _): (&str, _, _)| ResultColumn::plain(name.to_owned(), data_type);
    let table = collection_as(
        CreateTable::new(new.name.clone()),
        &topic::COLUMNS.map(column),
        &catalog,
    )?;
    let name = table.name.clone();
    if name.is_temporary() {
        return Err(Failure::unsupported("a temporary topic"));
    }
    let table = Collection {
        columns: topic::columns(),
        key: topic::KEY.into(),
        key_name: free_key_name(&name, &catalog),
        access: ddl.access_of_new(ObjectKind::Table, name.schema()),
        options: options.options(),
        ..table
    };
    let made = change::create_collection(ddl, table, Vec::new(), new.if_not_exists, stop).await?;
    if made == Outcome::Done {
        let empty = vec![Partition::default(); options.partitions.into()];
        insert_partitions(ddl, ddl.catalog().require(&name)?, &empty).await?;
    }
    Ok(made)
}

async fn insert_partitions(
    ddl: &DdlContext,
    topic: &Collection,
    partitions: &[Partition],
) -> Result<()> {
    let rows = partitions.iter().zip(0..);
    let rows =
        rows.map(|(offsets, at)| store::row_write(system::PARTITIONS, &offsets.row(topic.id, at)));
    ddl.write(system::PARTITIONS, rows.collect::<Result<_>>()?)
        .await
        .map(drop)
}

/// Makes a topic of a table that has its columns, its key and nothing else.
async fn convert(ddl: &DdlContext, new: &CreateTopic, stop: &mut Stop) -> Result<Outcome> {
    let (next, others): (Vec<_>, Vec<_>) = new
        .options
        .iter()
        .cloned()
        .partition(|(name, _)| name == NEXT_OFFSETS);
    let (name, options) = (ddl.catalog().relation(&new.name)?, Topic::read(&others)?);
    let may = |table: &Collection| {
        ddl.owns(&table.access, "table", &name)
            .and(table.require_table())
    };
    let table = ddl.table(&name, may, stop).await?;
    let catalog = ddl.catalog();
    let unfit = |detail: &str| {
        let message = format!("cannot make a topic of table \"{name}\"");
        Failure::new(SqlState::InvalidTableDefinition, message).with_detail(detail)
    };
    let is_plain = table.engine == Engine::DocumentStrict
        && has_plain_properties(&table)
        && !name.is_temporary()
        && table.columns == topic::columns()
        && table.key == topic::KEY
        && table.checks.is_empty()
        && table.references.is_empty()
        && table.triggers.is_empty()
        && table.policies == Default::default()
        && !table.is_audited
        && catalog.indexes_of(table.id).next().is_none()
        && catalog.references_to(table.id).next().is_none();
    if !is_plain {
        return Err(unfit(
            "It must have the columns and the key of a topic, and nothing else.",
        ));
    }
    let mut partitions = vec![Partition::default(); options.partitions.into()];
    let given = next.iter().flat_map(|(_, list)| list.split(','));
    for (partition, offset) in partitions.iter_mut().zip(given) {
        let offset = offset
            .trim()
            .parse::<i64>()
            .ok()
            .filter(|offset| (0..i64::MAX / 2).contains(offset));
        partition.next = offset.ok_or_else(|| unfit("next_offsets is not a list of offsets."))?;
        partition.first = partition.next;
    }
    let query = sql!(
        "SELECT partition::int8, min(\"offset\"), max(\"offset\"), count(*), \
         sum(coalesce(octet_length(key), 0) + coalesce(octet_length(value::text), 0))::int8 FROM {} GROUP BY 1",
        Sql::relation(&name),
    );
    let found = ddl
        .validating(&name)
        .query(&ddl.reader(), &query, Vec::new())
        .await?;
    for row in parts::values(&found, &[DataType::Int8; 5])? {
        let number = |at: usize| system::integer(&row[at]);
        let (first, last) = (number(1)?, number(2)?);
        let is_dense = first >= 0 && last < i64::MAX / 2 && last - first + 1 == number(3)?;
        let partition = usize::try_from(number(0)?)
            .ok()
            .and_then(|at| partitions.get_mut(at));
        let partition = partition.filter(|_| is_dense);
        *partition.ok_or_else(|| {
            unfit("Its partitions must exist, and their offsets must have no gaps.")
        })? = Partition {
            first,
            next: last + 1,
            bytes: number(4)?,
        };
    }
    insert_partitions(ddl, &table, &partitions).await?;
    ddl.replace(Collection {
        options: options.options(),
        ..Collection::clone(&table)
    })
    .await?;
    Ok(Outcome::Done)
}

/// Whether a table has only the properties that a topic can have. A property that is not named here is not allowed.
fn has_plain_properties(table: &Collection) -> bool {
    let allowed = TableProperties {
        first_id: table.properties.first_id,
        storage: table.properties.storage.clone(),
        ..Default::default()
    };
    table.properties == allowed
}

/// Fails with 0A000 if a changed definition makes a topic part of a partition tree. Writes through the tree would bypass
/// `PUBLISH`.
pub(super) fn check(table: &Collection) -> Result<()> {
    let is_in_tree = table.is_partitioned() || table.bound().is_some();
    super::create::refuse(table.is_topic() && is_in_tree, "partitioning with a topic")
}

/// Fails if the collection is a topic and the `ALTER` operation is anything but a rename or a change of options.
pub(super) fn check_operation(of: &Collection, operation: &Operation) -> Result<()> {
    match operation {
        _ if !of.is_topic() => Ok(()),
        Operation::Rename(_) | Operation::SetOptions(_) | Operation::ResetOptions(_) => Ok(()),
        _ => {
            let message = format!(
                "this ALTER action cannot be performed on relation \"{}\"",
                of.name
            );
            Err(Failure::new(SqlState::WrongObjectType, message)
                .with_detail("This operation is not supported for topics."))
        }
    }
}

/// Runs `SET (…)` or `RESET (…)` on a locked topic.
pub(super) async fn change_options(
    ddl: &DdlContext,
    topic: &Collection,
    operation: Operation,
) -> Result<Outcome> {
    ddl.replace(with_options(topic, &operation)?).await?;
    Ok(Outcome::Done)
}

/// Returns the definition that a topic has after `SET (…)` or `RESET (…)`.
pub(super) fn with_options(topic: &Collection, operation: &Operation) -> Result<Collection> {
    let mut options = topic.options.clone();
    match operation {
        Operation::SetOptions(given) => options.extend_from_slice(given),
        Operation::ResetOptions(names) => {
            let probe = |name: &String| (name.clone(), "1".to_owned());
            Topic::read(&names.iter().map(probe).collect::<Vec<_>>())?;
            options.retain(|(name, _)| !names.contains(name));
        }
        _ => return Err(Failure::internal("another operation on a topic")),
    }
    let changed = Topic::read(&options)?;
    if changed.partitions != Topic::require(topic)?.partitions {
        return Err(
            Failure::unsupported(format!("changing the {PARTITIONS} of a topic"))
                .with_hint("Create another topic."),
        );
    }
    Ok(Collection {
        options: changed.options(),
        ..topic.clone()
    })
}
