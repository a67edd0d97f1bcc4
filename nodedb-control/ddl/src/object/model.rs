//! `CREATE MODEL` and `ALTER MODEL`.
//!
//! Like a webhook, a model makes the server connect to other machines, so it takes the privilege `CREATE` on the database.
//! A local model reads the server's files and uses its processors, so only a superuser can define one.

use std::sync::Arc;

use nodedb_expr::name::denied;
use nodedb_sql::name::fold;
use nodedb_sql::statement::model::{Action, ModelStatement};
use nodedb_transaction::catalog::model::{self, Model, Options, Provider, Task, invalid};
use nodedb_transaction::catalog::object::{Kind, Object};
use nodedb_transaction::catalog::pending::Change;
use nodedb_transaction::catalog::system;
use nodedb_transaction::node::model::Requester;
use nodedb_types::access::{Access, ObjectKind, Privilege};
use nodedb_types::{Failure, RelationName, Result, SqlState};

use super::owned;
use crate::attempt::Definition;
use crate::change::{DdlContext, Outcome, exists};
use crate::stop::Stop;

pub async fn run(ddl: &DdlContext, statement: ModelStatement, stop: &mut Stop) -> Result<Outcome> {
    let name = Model::key(&fold(&statement.name)?);
    match statement.action {
        Action::Create {
            if_not_exists,
            options,
        } => match create(ddl, name, &options, stop).await {
            Err(failure) if failure.code() == SqlState::DuplicateObject => {
                return exists(failure, if_not_exists);
            }
            created => return created,
        },
        Action::Set(given) => {
            let mut changed = lock_own(ddl, &name, stop).await?;
            let before = changed.options.clone();
            let outcome = configure(ddl, &mut changed.options, &given, stop).await?;
            check_same_vectors(ddl, &name, &before, &changed.options)?;
            if before.url != changed.options.url {
                check_own_texts(ddl, &changed)?;
            }
            let keeps_key =
                before.api_key.is_some() && given.iter().all(|(name, _)| name != "api_key");
            if keeps_key && before.url != changed.options.url && !ddl.who().is_superuser {
                // The new endpoint would get a key that the owner may not know.
                return Err(invalid("api_key must be specified again when url changes")
                    .with_hint("Specify the key, or '' for none."));
            }
            replace(ddl, changed).await?;
            return Ok(outcome);
        }
        Action::Rename(to) => {
            let (old, to) = (lock_own(ddl, &name, stop).await?, Model::key(&fold(&to)?));
            owned::reserve_name(ddl, (Kind::Model, &to), stop).await?;
            ddl.delete(system::NAMES, owned::name_key(ddl, Kind::Model, &name))
                .await?;
            ddl.note(Change::DropObject(Object::Model(Arc::new(old.clone()))));
            replace(ddl, Model { name: to, ..old }).await?;
        }
        Action::Owner(to) => owned::change_owner(ddl, Kind::Model, &name, &to, stop).await?,
    }
    Ok(Outcome::Done)
}

/// Locks a model until the transaction ends. Fails with 42704 if it does not exist.
pub(crate) async fn lock(ddl: &DdlContext, name: &str, stop: &mut Stop) -> Result<Model> {
    ddl.refer_to(Definition::Object(Kind::Model, Model::key(name)), stop)
        .await?;
    ddl.catalog().model(name).map(|model| Model::clone(model))
}

async fn lock_own(ddl: &DdlContext, name: &RelationName, stop: &mut Stop) -> Result<Model> {
    owned::require_own(ddl, Kind::Model, name, stop).await?;
    ddl.catalog().model(name).map(|model| Model::clone(model))
}

/// Replaces the stored definition of a locked model.
async fn replace(ddl: &DdlContext, model: Model) -> Result<()> {
    super::replace(ddl, Object::Model(Arc::new(model))).await
}

async fn create(
    ddl: &DdlContext,
    name: RelationName,
    given: &[(String, String)],
    stop: &mut Stop,
) -> Result<Outcome> {
    let (catalog, who) = (ddl.catalog(), ddl.who());
    let database = catalog.database();
    if !database
        .access
        .allows(ObjectKind::Database, &who)
        .has(Privilege::Create)
    {
        return Err(denied("database", &database.name)
            .with_hint("A model needs the privilege CREATE on the database."));
    }
    ddl.keep_role(who.role, stop).await?;
    owned::reserve_name(ddl, (Kind::Model, &name), stop).await?;
    let mut options = Options::default();
    let outcome = configure(ddl, &mut options, given, stop).await?;
    let model = Model {
        id: super::new_id(ddl, stop).await?,
        name,
        options,
        access: Access::of(who.role),
    };
    super::insert(ddl, Object::Model(Arc::new(model))).await?;
    Ok(outcome)
}

/// A local embedding model without `dimensions` is loaded to find them. A local reranking model is loaded too, but a
/// failure is only a warning, so that a dump can be restored without the model.
async fn configure(
    ddl: &DdlContext,
    options: &mut Options,
    given: &[(String, String)],
    stop: &mut Stop,
) -> Result<Outcome> {
    given
        .iter()
        .try_for_each(|(name, value)| options.set(name, value))?;
    let consumers = &ddl.worker().node.sessions.consumers;
    check_options_for_task(options)?;
    if options.provider != Provider::Local {
        return match (&options.url, options.task) {
            (None, Task::Rerank) => Err(invalid("a model at an endpoint needs the option url")),
            (Some(url), task) if task == Task::Rerank || options.dimensions > 0 => {
                consumers.outbound()?.check(url).map(|()| Outcome::Done)
            }
            _ => Err(invalid(
                "a model at an endpoint needs the options url and dimensions",
            )),
        };
    }
    if !ddl.who().is_superuser {
        return Err(Failure::new(
            SqlState::InsufficientPrivilege,
            "must be superuser to define a local model",
        ));
    }
    let models = consumers.local_models()?;
    if options.url.is_some() || options.api_key.is_some() || options.send_dimensions {
        return Err(invalid(
            "a local model has no url, api_key or send_dimensions",
        ));
    }
    let Some(model) = &options.model else {
        return Err(invalid("a local model needs the option model")
            .with_hint("Specify a name such as 'sentence-transformers/all-MiniLM-L6-v2', or the absolute path of a directory."));
    };
    let requester = Requester {
        claimant: ddl.context.deadline.claimant(),
        throttle: None,
    };
    if options.task == Task::Rerank {
        let loaded = stop
            .unless(models.rerank(&requester, model, "", Vec::new()))
            .await?;
        let warning = loaded.err().map(|failure| {
            Failure::new(SqlState::Warning, failure.message()).with_hint(
                failure
                    .hint()
                    .unwrap_or("Each call of rerank() tries again."),
            )
        });
        return Ok(Outcome::noted(warning.into_iter().collect()));
    }
    if options.dimensions == 0 {
        let sample = stop
            .unless(models.embed(&requester, model, vec!["sample".to_owned()]))
            .await??;
        options.set("dimensions", &sample.concat().len().to_string())?;
    }
    Ok(Outcome::Done)
}

/// Fails with 22023 if the other options do not suit the model's task.
fn check_options_for_task(options: &Options) -> Result<()> {
    Err(invalid(match (options.task, options.provider) {
        (Task::Embed, Provider::Cohere | Provider::Tei) => {
            "the providers 'cohere' and 'tei' need task = 'rerank'"
        }
        (Task::Rerank, Provider::OpenAi) => {
            "a reranking model needs the provider 'cohere', 'tei' or 'local'"
        }
        (Task::Rerank, _) if options.dimensions > 0 || options.send_dimensions => {
            "a reranking model has no dimensions"
        }
        _ => return Ok(()),
    }))
}

/// Fails with 42501 if a new URL would get the texts of a table that the current role does not own.
fn check_own_texts(ddl: &DdlContext, model: &Model) -> Result<()> {
    let (catalog, who) = (ddl.catalog(), ddl.who());
    let mut using = catalog
        .all_embeddings()
        .filter(|(_, own)| own.model == model.id);
    let Some((table, _)) = using.find(|(table, _)| !table.access.is_owned_by(&who)) else {
        return Ok(());
    };
    let message = format!(
        "cannot change url of model {}, because a table of another role uses it",
        model.name
    );
    Err(Failure::new(SqlState::InsufficientPrivilege, message)
        .with_detail(format!(
            "The new endpoint would get the texts of table {}.",
            table.name
        ))
        .with_hint("Ask a superuser, or create another model."))
}

/// Fails with 2BP01 if a column would hold the vectors of two models, whose distances mean nothing.
fn check_same_vectors(ddl: &DdlContext, name: &str, old: &Options, new: &Options) -> Result<()> {
    let is_same =
        (old.provider, &old.model, old.dimensions) == (new.provider, &new.model, new.dimensions);
    let Some(used) = model::dependents(&ddl.catalog(), name)
        .pop()
        .filter(|_| !is_same)
    else {
        return Ok(());
    };
    let message = format!(
        "cannot change provider, model or dimensions of model {name}, because a column uses it"
    );
    Err(Failure::new(SqlState::DependentObjectsStillExist, message)
        .with_detail(format!("{used} depends on model {name}"))
        .with_hint("Create another model, and a column for it."))
}
