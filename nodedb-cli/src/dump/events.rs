//! The topics, consumer groups, webhooks and schedules of a dump.
//!
//! A topic is dumped as a table, and becomes a topic after its rows. Offsets and the positions of groups are read at the
//! snapshot of these rows. A change stream begins anew when it is loaded, and so do its groups.

use anyhow::Result;
use tokio_postgres::Client;

use super::item::secret::Secret;
use super::item::{Item, Kind};
use super::{Dump, Gap, Object, Script, ask, quoted};

/// The name, what stands in `WITH (…)`, the options of retention, and `WITH (…)` without offsets.
const TOPICS: &str = "SELECT quote_ident(t.schema_name) || '.' || quote_ident(t.name), concat_ws(', ', \
     'partitions = ' || t.partitions, 'next_offsets = ' || quote_literal(p.offsets)), concat_ws(', ', \
     'retention = ' || quote_literal(t.retention::text), 'retention_bytes = ' || t.retention_bytes), 'partitions = ' || t.partitions \
     FROM pg_catalog.ndb_topics t JOIN (SELECT schema_name, topic, \
     string_agg(next_offset::text, ',' ORDER BY partition) AS offsets FROM pg_catalog.ndb_topic_partitions GROUP BY 1, 2) p \
     ON p.schema_name = t.schema_name AND p.topic = t.name ORDER BY 1";
/// The name, the kind and name of the source, the owner, the partition and the position.
const GROUPS: &str = "SELECT quote_ident(name), kind, concat_ws('.', quote_ident(schema_name), quote_ident(source)), \
     quote_ident(owner), partition, \"position\" FROM pg_catalog.ndb_consumer_groups WHERE source IS NOT NULL ORDER BY 1, 5";
/// The name, the timing, the options, and the statement.
const SCHEDULES: &str = "SELECT quote_ident(schema_name) || '.' || quote_ident(name), timing, concat_ws(', ', \
     'missed = ' || quote_literal(missed), 'timeout = ' || quote_literal(timeout::text), 'history = ' || history, \
     'search_path = ' || quote_literal(search_path), 'owner = ' || quote_literal(owner)), statement, \
     next_run IS NULL FROM pg_catalog.ndb_schedules ORDER BY 1";
const PAUSED_GROUPS: &str = "SELECT quote_ident(name) FROM pg_catalog.ndb_consumers WHERE kind = 'group' AND state = 'paused' ORDER BY 1";
const PAUSED_WEBHOOKS: &str =
    "SELECT name FROM pg_catalog.ndb_consumers WHERE kind = 'webhook' AND state = 'paused'";

/// The statements of a dump that create topics and consumers. Topics are created after the table rows are loaded, and
/// consumers after all other definitions.
#[derive(Default)]
pub struct Events {
    pub topics: Script,
    pub consumers: Script,
    /// The statements that set how long topics keep their messages. A dump places them after the consumers are created,
    /// because a consumer's saved position may point to messages that retention would delete.
    pub retention: Script,
}

pub async fn read(client: &Client, dump: &Dump) -> Result<Events> {
    let mut out = Events::default();
    if dump.postgres {
        return Ok(out);
    }
    for topic in ask(client, TOPICS).await? {
        let [name, with_offsets, retention, options] = [0, 1, 2, 3].map(|at| topic.text(at));
        let object = Object::new("TOPIC", name);
        let item = object.created(Kind::Topic, &format!("WITH ({options})"));
        let options = if dump.schema_only {
            options
        } else {
            with_offsets
        };
        let sql = format!("CREATE {object} FROM TABLE WITH ({options})");
        out.topics
            .define_by(Gap::After, &sql, [item.in_table(name)])?;
        if !retention.is_empty() {
            out.retention.set_options(Gap::After, &object, retention)?;
        }
    }
    write_groups(client, dump, &mut out.consumers).await?;
    write_webhooks(client, dump, &mut out.consumers).await?;
    for schedule in ask(client, SCHEDULES).await? {
        let [name, timing, options, statement] = [0, 1, 2, 3].map(|at| schedule.text(at));
        if dump.no_owner {
            // It would run by itself, with the rights of the role that loads the dump.
            eprintln!("left out: schedule {name}");
            continue;
        }
        let clauses = format!("{timing} WITH ({options}) AS {statement}");
        let item = Object::new("SCHEDULE", name).created(Kind::Schedule, &clauses);
        out.consumers.define(Gap::After, item)?;
        // A dump of the schema is a migration, and no copy.
        if !dump.schema_only {
            pause_copy(name, "schedule", &mut out.consumers)?;
        } else if schedule.text(4) == "t" {
            pause(name, "schedule", &mut out.consumers)?;
        }
    }
    Ok(out)
}

/// Writes the statement that pauses a consumer. That is a state, and not an item of the schema.
pub fn pause(name: &str, kind: &str, out: &mut Script) -> Result<()> {
    out.command(Gap::After, &format!("ALTER CONSUMER {name} ({kind}) PAUSE"))
}

/// Pauses a consumer that acts on other systems, because the copy may be meant for tests.
fn pause_copy(name: &str, kind: &str, out: &mut Script) -> Result<()> {
    out.comment("Remove the next statement, or run ALTER CONSUMER … RESUME, to let it run.")?;
    pause(name, kind, out)
}

/// Makes the item of a consumer depend on its source. `kind` is `TOPIC` or `STREAM`.
fn reading(item: Item, kind: &str, source: &str) -> Item {
    let word = if kind == "TOPIC" {
        kind
    } else {
        "CHANGE STREAM"
    };
    item.needing(&Object::new(word, source).key)
}

/// Only a superuser can read their secrets. Like a schedule, a webhook is not given to another role.
async fn write_webhooks(client: &Client, dump: &Dump, out: &mut Script) -> Result<()> {
    let is_superuser = ask(client, "SHOW is_superuser")
        .await?
        .iter()
        .any(|row| row.text(0) == "on");
    if dump.no_owner || !is_superuser {
        for webhook in ask(client, "SHOW WEBHOOKS").await? {
            eprintln!("left out: webhook {}", webhook.text(0));
        }
        return Ok(());
    }
    let paused = ask(client, PAUSED_WEBHOOKS).await?;
    for webhook in ask(client, "SHOW WEBHOOKS WITH SECRETS").await? {
        let [name, owner] = [0, 5].map(|at| quoted(webhook.text(at)));
        let source: Vec<_> = [2, 3]
            .into_iter()
            .filter_map(|at| webhook.field(at))
            .map(quoted)
            .collect();
        let (kind, source) = (webhook.text(1).to_uppercase(), source.join("."));
        let [size, attempts, timeout] = [6, 7, 8].map(|at| webhook.text(at));
        let options = format!(
            "WITH (batch_size = {size}, max_attempts = {attempts}, timeout_ms = {timeout})"
        );
        let object = Object::new("WEBHOOK", &name);
        let url = Secret::new(&object, "URL", webhook.text(4));
        let secret = Secret::new(&object, "SECRET", webhook.text(9));
        let clauses = format!(
            "ON {kind} {source} {} {}\n    {options}",
            url.clause(dump),
            secret.clause(dump)
        );
        let item = reading(object.created(Kind::Webhook, &clauses), &kind, &source);
        let sql = item.sql.clone();
        let items = [
            Some(item.compared_by(&options)),
            url.item(|text| format!("URL {text}")),
            secret.item(|text| format!("SECRET {text}")),
        ];
        out.command(Gap::None, "BEGIN")?;
        out.define_by(Gap::None, &sql, items.into_iter().flatten())?;
        out.set_owner(Gap::None, &object, &owner)?;
        out.command(Gap::After, "COMMIT")?;
        // In a dump of the schema, a webhook has no URL to call.
        if !dump.schema_only {
            pause_copy(&name, "webhook", out)?;
        } else if paused.iter().any(|row| row.text(0) == webhook.text(0)) {
            pause(&name, "webhook", out)?;
        }
    }
    Ok(())
}

async fn write_groups(client: &Client, dump: &Dump, out: &mut Script) -> Result<()> {
    for group in ask(client, GROUPS)
        .await?
        .chunk_by(|a, b| a.text(0) == b.text(0))
    {
        let [name, kind, source, owner] = [0, 1, 2, 3].map(|at| group[0].text(at));
        let (object, kind) = (Object::new("CONSUMER GROUP", name), kind.to_uppercase());
        let item = object.created(Kind::ConsumerGroup, &format!("ON {kind} {source}"));
        out.define(Gap::None, reading(item, &kind, source).compared_by(""))?;
        for row in group
            .iter()
            .filter(|_| kind == "TOPIC" && !dump.schema_only)
        {
            let (position, partition) = (row.text(5), row.text(4));
            let sql = format!("ALTER {object} RESET TO {position} PARTITION {partition}");
            out.command(Gap::None, &sql)?;
        }
        if !dump.no_owner {
            out.set_owner(Gap::After, &object, owner)?;
        }
    }
    for group in ask(client, PAUSED_GROUPS).await? {
        pause(group.text(0), "group", out)?;
    }
    Ok(())
}
