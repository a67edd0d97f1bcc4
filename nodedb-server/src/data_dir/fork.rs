//! The file `fork`, which marks a data directory as a fork. A node on such a directory calls no other system (F3).
//!
//! Only the existence of the file counts here. Its content is the record of the source's server (`forks::record`).

use std::path::Path;

use nodedb_types::{Failure, SqlState};

pub(crate) const NAME: &str = "fork";
/// The folder of a data directory that has its forks, unless `fork_dir` names another.
pub(crate) const FOLDER: &str = "forks";

pub(crate) fn is_fork(data_dir: &Path) -> bool {
    data_dir.join(NAME).exists()
}

/// Returns the name of a fork, which is that of its directory. Returns `None` for a data directory that is no fork.
pub(crate) fn name(data_dir: &Path) -> Option<String> {
    let path = data_dir.canonicalize().ok().filter(|path| is_fork(path))?;
    Some(path.file_name()?.to_string_lossy().into_owned())
}

/// Creates the 42501 error for something that a fork must not do, such as `use a bucket`.
pub(crate) fn refusal(what: &str) -> Failure {
    let message = format!("a fork cannot {what}");
    Failure::new(SqlState::InsufficientPrivilege, message)
        .with_detail("A fork must not affect the systems that its source uses.")
}
