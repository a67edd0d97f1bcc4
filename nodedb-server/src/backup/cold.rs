//! Finds and checks the files of cold tables. Backups name these files, and do not copy them.

use std::path::Path;

use nodedb_data::core::run::IoChoice;
use nodedb_data::salvage::catalog_rows;
use nodedb_data::verify::Findings;
use nodedb_expr::catalog::file_sets::FileSets;
use nodedb_files::LakeFiles;
use nodedb_transaction::catalog::consumer::shown;
use nodedb_transaction::catalog::system;
use nodedb_transaction::node::Node;
use nodedb_types::file_set::FileSet;
use nodedb_types::row::RowView;
use nodedb_types::{Collection, Failure, Result, SqlState};
use serde_json::{Value as Json, json};

use crate::data_dir::key::{DirectoryKey, data_key};
use crate::data_dir::{self, with_io};

/// The name of a cold table, and its files.
pub(super) type ColdTable = (String, FileSet);

fn cold_table(table: &Collection) -> Option<ColdTable> {
    let cold = table.properties.cold.as_ref()?;
    Some((shown(&table.name), cold.set.clone()))
}

/// Returns the contents of the file in which a backup names the node's cold tables. It is empty if there are none.
pub(super) fn encode(node: &Node) -> Vec<u8> {
    let catalogs = node.catalogs.snapshots();
    let tables = catalogs.iter().flat_map(|own| own.all_collections());
    let line = |(name, set): ColdTable| format!("{}\n", json!([name, set.to_json()]));
    let cold = tables.filter_map(|table| cold_table(table));
    cold.map(line).collect::<String>().into_bytes()
}

/// The inverse of [`encode`].
pub(super) fn decode(bytes: &[u8]) -> Result<Vec<ColdTable>> {
    let parse = |line: &str| {
        let (name, set): (String, Json) = serde_json::from_str(line).ok()?;
        Some((name, FileSet::from_json(&set)?))
    };
    let all: Option<_> = String::from_utf8_lossy(bytes).lines().map(parse).collect();
    let message = "the backup's list of cold tables is malformed";
    all.ok_or_else(|| Failure::new(SqlState::DataCorrupted, message))
}

/// Reads the cold tables of a stopped data directory, without changing it.
pub(super) fn of_stopped(dir: &Path, key: Option<&DirectoryKey>) -> Result<Vec<ColdTable>> {
    let (manifest, _lock) = data_dir::open_stopped(dir, key)?;
    let directory = manifest.directory(dir, nodedb_cluster::admin::is_member(dir))?;
    let rows = with_io(IoChoice::Threads, data_key(key), async |io| {
        catalog_rows(io, &directory, manifest.space(), system::COLLECTIONS).await
    })?;
    let (types, mut all) = (system::collection(system::COLLECTIONS).types(), Vec::new());
    for row in rows {
        let table = system::read_collection(&RowView::new(&row)?.to_values(&types)?)?;
        all.extend(cold_table(&table));
    }
    Ok(all)
}

/// Adds the missing and damaged files of `tables` to `findings`. Without `reads_all` it checks only their sizes.
pub(super) fn check(tables: &[ColdTable], reads_all: bool, findings: &mut Findings) {
    let files = LakeFiles::new(crate::bucket::for_files::open);
    // Each request to a store that is down takes until its last retry.
    let mut unreachable = Vec::new();
    for (name, set) in tables {
        let prefix = set.location.rsplit_once('/').map(|(prefix, _)| prefix);
        let checked = if unreachable.contains(&prefix) {
            Err(format!("{} was not checked", set.location))
        } else {
            files.check(set, reads_all).map_err(|failure| {
                unreachable.extend((failure.code() != SqlState::DataCorrupted).then_some(prefix));
                failure.message().to_owned()
            })
        };
        findings.files += u64::from(set.files);
        findings.bytes += set.bytes;
        let problem = checked.err().map(|why| format!("cold table {name}: {why}"));
        findings.problems.extend(problem);
    }
}
