//! Who can read the files of a tablespace.
//!
//! In a folder, files have the modes of the data directory, unless the option `group_read` is on. An encrypted node encrypts
//! cold rows. Other engines could not read those, so Iceberg gets plain copies, and these need the option `plain_iceberg` (K4).

use std::collections::BTreeMap;

use futures::future::LocalBoxFuture;
use nodedb_bridge::budget::share::Claimant;
use nodedb_transaction::background::{BackgroundJob, JobContext};
use nodedb_transaction::catalog::file_set::{Entry, Purpose};
use nodedb_transaction::catalog::model::invalid;
use nodedb_transaction::execute::compute::offload;
use nodedb_transaction::node::Worker;
use nodedb_transaction::node::ledger::PRIVACY_VERSION;
use nodedb_transaction::persist::file_sets;
use nodedb_types::file_set::{Sharing, Tablespace};
use nodedb_types::quote::quoted;
use nodedb_types::{CollectionId, DatabaseId, Failure, Result, SqlState};

use crate::change::DdlContext;

fn is_local(location: &str) -> bool {
    location.starts_with("file://")
}

/// Sets one of the options of [`Sharing`], or resets it if `value` is `None`. Returns false for any other option.
pub(crate) fn set_option(
    ddl: &DdlContext,
    tablespace: &mut Tablespace,
    option: &str,
    value: Option<&String>,
) -> Result<bool> {
    let flag = match option {
        Sharing::GROUP_READ => &mut tablespace.sharing.group_reads,
        Sharing::PLAIN_ICEBERG => &mut tablespace.sharing.has_plain_iceberg,
        _ => return Ok(false),
    };
    // The tablespace has the rows of other roles too.
    if !ddl.who().is_superuser {
        let message = format!("must be superuser to change the option \"{option}\"");
        return Err(Failure::new(SqlState::InsufficientPrivilege, message));
    }
    *flag = match value.map(|text| text.to_lowercase()).as_deref() {
        None | Some("false" | "off" | "no" | "0") => false,
        Some("true" | "on" | "yes" | "1") => true,
        Some(_) => {
            return Err(invalid(format!(
                "option \"{option}\" requires a Boolean value"
            )));
        }
    };
    if tablespace.sharing.group_reads && !is_local(&tablespace.location) {
        return Err(invalid(format!(
            "option \"{option}\" needs a tablespace in a folder"
        ))
        .with_hint("The policy of a bucket says who can read it."));
    }
    ddl.require_cluster_version(PRIVACY_VERSION, "this option")?;
    Ok(true)
}

/// Checks that the node may write files for `purpose`. Fails with 55000 if they would be plain without consent.
pub(super) fn check(ddl: &DdlContext, tablespace: &Tablespace, purpose: Purpose) -> Result<()> {
    if !ddl.worker().node.ledger.setup()?.is_encrypted {
        return Ok(());
    }
    if purpose == Purpose::Cold {
        return ddl.require_cluster_version(PRIVACY_VERSION, "an encrypted cold table");
    }
    if tablespace.sharing.has_plain_iceberg {
        return Ok(());
    }
    let (name, option) = (quoted(&tablespace.name), Sharing::PLAIN_ICEBERG);
    let message =
        "an encrypted server does not write the plain files of Iceberg tables without consent";
    Err(
        Failure::new(SqlState::ObjectNotInPrerequisiteState, message)
            .with_detail("Other engines must read these files, so they cannot be encrypted.")
            .with_hint(format!(
                "A superuser consents with ALTER TABLESPACE {name} SET ({option} = on)."
            )),
    )
}

/// Creates the folder `location` if the group is to read it. Its files follow its mode.
pub(super) async fn prepare(
    ddl: &DdlContext,
    tablespace: &Tablespace,
    location: &str,
) -> Result<()> {
    if !tablespace.sharing.group_reads {
        return Ok(());
    }
    let (files, location) = (ddl.worker().node.file_sets()?, location.to_owned());
    offload(ddl.worker(), &ddl.context.deadline, move || {
        files.create_shared(&location)
    })
    .await
}

/// Whether the group may read the files of each tablespace.
type Wanted = BTreeMap<(DatabaseId, CollectionId), bool>;

/// The job that gives the node's existing folders their modes: at the start, and when `group_read` has changed. Only
/// committed options count.
#[derive(Default)]
pub struct FileModes(Option<Wanted>);

impl BackgroundJob for FileModes {
    fn run<'a>(&'a mut self, context: &'a JobContext) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let catalogs = context.worker.node.catalogs.snapshots();
            let wanted = Wanted::from_iter(catalogs.iter().filter_map(|catalog| {
                let own = catalog.tablespace()?;
                Some(((catalog.database_id(), own.id), own.sharing.group_reads))
            }));
            if self.0.as_ref() != Some(&wanted) {
                apply(&context.worker, &wanted).await?;
                self.0 = Some(wanted);
            }
            Ok(())
        })
    }
}

async fn apply(worker: &Worker, wanted: &Wanted) -> Result<()> {
    let (node, mut entries) = (&worker.node, file_sets::read_all(worker).await?);
    entries.retain(|entry| node.ledger.owns(entry) && is_local(&entry.location));
    if entries.is_empty() {
        return Ok(());
    }
    let (files, wanted) = (node.file_sets()?, wanted.clone());
    let set = move |entry: &Entry| {
        let group_reads = wanted.get(&(entry.database, entry.tablespace));
        files.set_modes(&entry.location, group_reads == Some(&true))
    };
    // One folder that fails does not keep the others open.
    let work = move || {
        Vec::from_iter(entries.iter().map(set))
            .into_iter()
            .collect::<Result<()>>()
    };
    match node.offload.get() {
        Some(pool) => pool.start(node.account(Claimant::Superuser), work)?.await,
        None => work(),
    }
}
