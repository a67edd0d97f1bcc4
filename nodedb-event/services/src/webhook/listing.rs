//! The rows of `SHOW WEBHOOKS`.

use std::sync::Arc;

use nodedb_control::session::{Session, utility};
use nodedb_expr::catalog::ResultColumn;
use nodedb_transaction::catalog::group::Source;
use nodedb_transaction::catalog::webhook::{Options, Webhook};
use nodedb_types::{DataType, Failure, RelationName, Result, SqlState, Value};

pub fn columns(with_secrets: bool) -> Arc<[ResultColumn]> {
    let texts =
        ["name", "kind", "schema_name", "source", "url", "owner"].map(|name| (name, utility::TEXT));
    let options = Options::default()
        .list()
        .map(|(name, _)| (name, DataType::Int8));
    let secret = with_secrets.then_some(("secret", utility::TEXT));
    utility::columns(
        &texts
            .into_iter()
            .chain(options)
            .chain(secret)
            .collect::<Vec<_>>(),
    )
}

/// Returns the rows of `SHOW WEBHOOKS`, one for each webhook that the role owns.
pub fn list(session: &Session, with_secrets: bool) -> Result<Vec<Vec<Value>>> {
    let (catalog, who) = (session.catalog(), session.who());
    if with_secrets && !who.is_superuser {
        return Err(Failure::new(
            SqlState::InsufficientPrivilege,
            "must be superuser to show secrets",
        ));
    }
    let row = |webhook: &Arc<Webhook>| {
        let (kind, schema, source) = match webhook.source {
            Source::Topic(id) => {
                let name = catalog.collection_by_id(id).map(|topic| &topic.name);
                (
                    "topic",
                    name.map(RelationName::schema),
                    name.map(|name| &**name),
                )
            }
            Source::Stream(id) => {
                let stream = catalog.all_streams().find(|stream| stream.id == id);
                ("stream", None, stream.map(|stream| &*stream.name))
            }
        };
        let owner = catalog.role_by_id(webhook.access.owner);
        let texts = [
            Some(&*webhook.name),
            Some(kind),
            schema,
            source,
            Some(&*webhook.url.0).filter(|url| !url.is_empty()),
            owner.as_ref().map(|role| &*role.name),
        ];
        let options = webhook
            .options
            .list()
            .map(|(_, number)| Value::Int8(number.into()));
        let secret = with_secrets.then(|| webhook.secret.text().map_or(Value::Null, Value::Text));
        texts
            .into_iter()
            .map(Value::from)
            .chain(options)
            .chain(secret)
            .collect()
    };
    let own = catalog
        .all_webhooks()
        .filter(|webhook| webhook.access.is_owned_by(&who));
    Ok(own.map(row).collect())
}
