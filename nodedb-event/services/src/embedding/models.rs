//! `SHOW MODELS`, and the rows of `ndb_models` and `ndb_embeddings`.
//!
//! Every role sees which models there are. Only the owner sees a URL or a folder, and only a superuser can ask for a key.

use std::sync::Arc;

use nodedb_control::session::utility::{self, TEXT};
use nodedb_expr::catalog::ResultColumn;
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::model::{self, Model, Provider};
use nodedb_types::access::{Authority, Grant};
use nodedb_types::acl::AclItem;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

const COLUMNS: [(&str, DataType); 12] = [
    ("name", TEXT),
    ("owner", TEXT),
    ("provider", TEXT),
    ("url", TEXT),
    ("model", TEXT),
    ("dimensions", DataType::Int4),
    ("send_dimensions", DataType::Bool),
    ("batch_size", DataType::Int4),
    ("timeout_ms", DataType::Int4),
    ("acl", TEXT),
    ("task", TEXT),
    ("api_key", TEXT),
];

pub(crate) fn columns(with_secrets: bool) -> Arc<[ResultColumn]> {
    utility::columns(&COLUMNS[..COLUMNS.len() - usize::from(!with_secrets)])
}

/// Returns one row for each model, with the columns of [`columns`].
pub(crate) fn models(
    catalog: &Snapshot,
    who: &Authority,
    with_secrets: bool,
) -> Result<Vec<Vec<Value>>> {
    if with_secrets && !who.is_superuser {
        return Err(Failure::new(
            SqlState::InsufficientPrivilege,
            "must be superuser to show secrets",
        ));
    }
    let role = |id| {
        catalog
            .role_by_id(id)
            .map(|role| role.name.to_string())
            .unwrap_or_default()
    };
    let item = |grant: &Grant| AclItem {
        to: role(grant.to),
        by: role(grant.by),
        what: grant.what,
        passable: grant.passable,
    };
    let row = |model: &Arc<Model>| {
        let (options, access) = (&model.options, &model.access);
        let acl = access
            .whole
            .as_ref()
            .map(|all| Vec::from_iter(all.iter().map(|grant| item(grant).to_string())).join("\n"));
        let is_folder = |name: &str| options.provider == Provider::Local && name.starts_with('/');
        let is_shown = |name: &&str| !is_folder(name) || access.is_owned_by(who);
        let mut row: Vec<Value> = vec![
            model.name.to_string().into(),
            role(access.owner).into(),
            options.provider.name().into(),
            options
                .url
                .as_deref()
                .filter(|_| access.is_owned_by(who))
                .into(),
            options.model.as_deref().filter(is_shown).into(),
            match options.dimensions {
                0 => Value::Null,
                dimensions => Value::Int4(dimensions as i32),
            },
            Value::Bool(options.send_dimensions),
            Value::Int4(options.batch_size as i32),
            Value::Int4(options.timeout_ms as i32),
            acl.into(),
            options.task.name().into(),
        ];
        row.extend(with_secrets.then(|| Value::from(options.api_key.as_ref().map(|key| &*key.0))));
        row
    };
    Ok(catalog.all_models().map(row).collect())
}

/// The rows of `ndb_embeddings`.
pub(crate) fn embeddings(catalog: &Snapshot) -> Result<Vec<Vec<Value>>> {
    let mut rows = Vec::new();
    for (table, own) in catalog.all_embeddings() {
        let (column, source) = (&table.columns[own.column], &table.columns[own.source]);
        let expression = model::expression(table, own);
        let names: [&str; 5] = [
            table.name.schema(),
            &table.name,
            &column.name,
            expression.unwrap_or(&source.name),
            &catalog.model_of(own)?.name,
        ];
        rows.push(
            names
                .into_iter()
                .map(Value::from)
                .chain([
                    Value::Int8(own.id.0.into()),
                    Value::Bool(expression.is_some()),
                ])
                .collect(),
        );
    }
    Ok(rows)
}
