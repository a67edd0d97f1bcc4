//! Verifies a stopped data directory and a received snapshot. `nodedb_data::verify` does most of the work.

use std::fs;
use std::path::Path;

use nodedb_cluster::{LogTail, admin};
use nodedb_data::core::run::IoChoice;
use nodedb_data::verify::{self, Depth, Findings, Usage};
use nodedb_data::wal::synced;
use nodedb_types::Result;

use crate::data_dir::key::{self, DirectoryKey, Key};
use crate::data_dir::{self, Manifest, with_io};

/// Whether a folder is a data directory, although it may have lost files.
pub(crate) fn is_data_dir(dir: &Path) -> bool {
    dir.join("manifest").exists() || dir.join(synced::NAME).exists()
}

fn read_all(
    dir: &Path,
    key: Option<&Key>,
    manifest: &Manifest,
    is_replica: bool,
) -> Result<Findings> {
    manifest.key_seed()?;
    let directory = manifest.directory(dir, is_replica)?;
    with_io(IoChoice::Threads, key, async |io| {
        let verifier = verify::verify(io, directory, Usage::Stopped, Depth::Full).await?;
        Ok(verifier.findings)
    })
}

/// Reads every byte that the data directory of a stopped server uses. Fails with 55006 if a server has it open.
pub(crate) fn stopped(dir: &Path, key: Option<&DirectoryKey>) -> Result<Findings> {
    // Without the manifest nothing else can be read.
    let (mut findings, path) = (Findings::default(), dir.join("manifest"));
    if !path.exists() {
        findings.add(&path, "the file is missing");
        return Ok(findings);
    }
    let Some((manifest, _lock)) = findings.note(data_dir::open_stopped(dir, key))? else {
        return Ok(findings);
    };
    let key = key::data_key(key);
    let mut findings = read_all(dir, key, &manifest, admin::is_member(dir))?;
    if key.is_some() {
        key::check_files(dir, &mut findings);
    }
    findings.note(data_dir::require_data(dir))?;
    if admin::is_member(dir) {
        let raft = dir.join(nodedb_cluster::FOLDER);
        findings.note(admin::node_id(dir, key))?;
        if let Err(error) = LogTail::open(&raft, key) {
            findings.add(&raft, error);
        }
    }
    Ok(findings)
}

/// Reads every byte that the snapshot in `folder` uses. Fails with XX001 if anything is damaged or missing.
///
/// The files were encrypted with `key` as they arrived, so the manifest of a whole snapshot gets its id.
pub(crate) fn snapshot(folder: &Path, key: Option<&Key>) -> Result<()> {
    let path = folder.join("manifest");
    let bytes = fs::read(&path).map_err(|e| data_dir::io("cannot read", &path, &e))?;
    let manifest = data_dir::read_manifest(&path, &String::from_utf8_lossy(&bytes))?;
    read_all(folder, key, &manifest, true)?.require_none()?;
    let data_key = key::manifest_id(key);
    if manifest.data_key != data_key {
        data_dir::write_manifest(
            folder,
            &Manifest {
                data_key,
                ..manifest
            },
        )?;
    }
    Ok(())
}
