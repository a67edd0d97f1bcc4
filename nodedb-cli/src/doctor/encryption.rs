//! The check of `ndb doctor` for an encrypted data directory: whether the key opens it, and which key that is.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::time::UNIX_EPOCH;

use nodedb_server::Config;
use nodedb_server::backup::Keys;
use nodedb_server::data_dir::key::{DirectoryKey, KeySource};
use nodedb_types::Result;

use super::{Finding, Level, finding, good};

const DAY_S: u64 = 24 * 3600;

/// Returns the state of the encryption in words. Fails as a start would.
fn describe(config: &Config) -> Result<String> {
    let (dir, secret) = (&config.data_dir, config.secret()?);
    let is_new = !dir.join("manifest").exists() && !nodedb_server::cluster::is_member(dir);
    if is_new && secret.is_some() {
        return Ok("a new data directory will be encrypted".to_owned());
    }
    let unlocked = if is_new {
        None
    } else {
        DirectoryKey::unlock(dir, secret.as_ref())?
    };
    let Some(file) = unlocked.map(|key| key.file()) else {
        return Ok("off".to_owned());
    };
    let now_s = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let days = now_s.saturating_sub(file.sealed_s) / DAY_S;
    let kind = if file.has_passphrase() {
        "passphrase"
    } else {
        "key"
    };
    Ok(format!(
        "the {kind} with the id {}, in use for {days} days",
        file.master
    ))
}

/// Whether the file with the secret is on the file system that it protects.
fn is_beside_data(config: &Config) -> bool {
    let Some(KeySource::File(path) | KeySource::PassphraseFile(path)) = &config.key else {
        return false;
    };
    let data = super::nearest_existing(&config.data_dir).metadata();
    matches!((path.metadata(), data), (Ok(key), Ok(data)) if key.dev() == data.dev())
}

pub(super) fn check(config: &Config) -> io::Result<Finding> {
    match describe(config) {
        Ok(fact) if is_beside_data(config) => finding(
            Level::Warning,
            fact,
            "The secret is on the file system of the data, so a thief of the disk has both.\n\
             Move it to another one, or use --key-command.",
        ),
        Ok(fact) => good(fact),
        Err(failure) => finding(
            Level::Error,
            failure.message().to_owned(),
            "Check --key-file, --key-command and --passphrase-file.",
        ),
    }
}

/// Returns the keys with which a server would write its archive. Fails if it would refuse to.
pub(super) fn archive_keys(config: &Config) -> Result<Keys> {
    let backups = &config.backups;
    let keys = match (&backups.archive, &backups.key_file, &config.key) {
        (Some(_), None, Some(source)) => Keys::of_secret(&source.load()?),
        _ => Keys::read(backups.key_file.as_deref())?,
    };
    keys.check_writable().map(|()| keys)
}
