//! `CREATE WEBHOOK` and `ALTER WEBHOOK`.
//!
//! A webhook makes the server connect to other machines, so it takes the privilege `CREATE` on the database, beside the
//! right to read its source.

use std::sync::Arc;

use futures::future::LocalBoxFuture;
use nodedb_expr::name::denied;
use nodedb_sql::name::fold;
use nodedb_sql::statement::topic::GroupSource;
use nodedb_sql::statement::webhook::{Action, Delivery, WebhookStatement};
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::consumer::Position;
use nodedb_transaction::catalog::group::Source;
use nodedb_transaction::catalog::object::{Kind, Object};
use nodedb_transaction::catalog::webhook::{Options, Secret, Webhook};
use nodedb_transaction::execute::topic;
use nodedb_transaction::node::Worker;
use nodedb_transaction::node::ledger::PRIVACY_VERSION;
use nodedb_types::access::{Access, ObjectKind, Privilege};
use nodedb_types::limits::WEBHOOKS_MAX;
use nodedb_types::{CommitTs, Failure, RelationName, Result, SqlState};

use super::{group, owned};
use crate::change::{DdlContext, Outcome, dropped, exists};
use crate::consumer;
use crate::stop::Stop;

const URL_BYTES_MAX: usize = 4096;

pub async fn run(
    ddl: &DdlContext,
    statement: WebhookStatement,
    stop: &mut Stop,
) -> Result<Outcome> {
    let name = Webhook::key(&fold(&statement.name)?);
    match statement.action {
        Action::Create {
            if_not_exists,
            source,
            delivery,
        } => match create(ddl, name, &source, delivery, stop).await {
            Err(failure) if failure.code() == SqlState::DuplicateObject => {
                return exists(failure, if_not_exists);
            }
            created => created?,
        },
        Action::Alter(delivery) => {
            if let Object::Webhook(mut webhook) =
                owned::require_own(ddl, Kind::Webhook, &name, stop).await?
            {
                configure(ddl, Arc::make_mut(&mut webhook), delivery)?;
                super::replace(ddl, Object::Webhook(webhook)).await?;
            }
        }
        Action::Owner(to) => owned::change_owner(ddl, Kind::Webhook, &name, &to, stop).await?,
    }
    Ok(Outcome::Done)
}

async fn create(
    ddl: &DdlContext,
    name: RelationName,
    source: &GroupSource,
    delivery: Delivery,
    stop: &mut Stop,
) -> Result<()> {
    let (catalog, who) = (ddl.catalog(), ddl.who());
    if !catalog
        .database()
        .access
        .allows(ObjectKind::Database, &who)
        .has(Privilege::Create)
    {
        return Err(denied("database", &ddl.catalog().database().name)
            .with_hint("A webhook needs the privilege CREATE on the database."));
    }
    let source = group::lock_source(ddl, source, stop).await?;
    let id = owned::reserve(ddl, (Kind::Webhook, &name), who.role, stop).await?;
    let owners = catalog.all_webhooks().map(|webhook| webhook.access.owner);
    if crate::quota::room(ddl, WEBHOOKS_MAX, owners, who.role) == 0 {
        let message = format!(
            "a database can have at most {WEBHOOKS_MAX} webhooks, and each role is limited to a share of them"
        );
        return Err(Failure::new(SqlState::ProgramLimitExceeded, message));
    }
    let mut webhook = Webhook {
        id,
        name,
        source,
        url: Default::default(),
        secret: Secret(Vec::new()),
        options: Options::default(),
        access: Access::of(who.role),
    };
    configure(ddl, &mut webhook, delivery)?;
    if !webhook.is_complete() {
        ddl.require_cluster_version(PRIVACY_VERSION, "HIDDEN")?;
    }
    consumer::set_position(ddl, id, end_of(ddl.worker(), &ddl.catalog(), source).await?).await?;
    super::insert(ddl, Object::Webhook(Arc::new(webhook))).await
}

fn configure(ddl: &DdlContext, webhook: &mut Webhook, delivery: Delivery) -> Result<()> {
    if let Some(url) = delivery.url.flatten() {
        if url.0.len() > URL_BYTES_MAX {
            let message = format!("a webhook URL can have at most {URL_BYTES_MAX} bytes");
            return Err(Failure::new(SqlState::ProgramLimitExceeded, message));
        }
        ddl.worker()
            .node
            .sessions
            .consumers
            .outbound()?
            .check(&url.0)?;
        webhook.url = url;
    }
    if let Some(secret) = delivery.secret.flatten() {
        webhook.secret = Secret::parse(&secret.0)?;
    }
    delivery
        .options
        .iter()
        .try_for_each(|(name, value)| webhook.options.set(name, value))
}

/// Returns the position just after the last committed event of a stream or a topic.
pub fn end_of<'a>(
    worker: &'a Worker,
    catalog: &'a Snapshot,
    source: Source,
) -> LocalBoxFuture<'a, Result<Position>> {
    Box::pin(async move {
        let mut end = Position::at(CommitTs(worker.node.clock.now().0 + 1));
        if let Source::Topic(id) = source {
            let partitions =
                topic::partitions(worker, catalog.collection_by_id(id).ok_or_else(dropped)?)
                    .await?;
            end.offsets = partitions.iter().map(|partition| partition.next).collect();
        }
        Ok(end)
    })
}
