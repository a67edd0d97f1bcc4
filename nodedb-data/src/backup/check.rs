//! Verifies the files of a backup by reading every byte.

use nodedb_types::{Result, SqlState};

use super::contents::Listed;
use super::name::Name;
use super::objects::{Objects, read_contents, read_pieces, read_sublist};
pub use crate::verify::Findings;

/// Verifies a backup by reading every byte. Returns `None` if there is no backup.
pub fn check_backup(objects: &dyn Objects) -> Result<Option<Findings>> {
    let mut findings = Findings {
        files: 1,
        ..Findings::default()
    };
    let contents = match findings.note(read_contents(objects))? {
        Some(Some(list)) => {
            findings.note(list.problem.map_or(Ok(()), Err))?;
            list.contents
        }
        Some(None) => return Ok(None),
        None => return Ok(Some(findings)),
    };
    let mut files: Vec<Listed> = contents.listed().chain(contents.sublists()).collect();
    for sublist in contents.sublists() {
        match read_sublist(objects, sublist) {
            // It is reported below, like any other file.
            Err(failure) if failure.code() == SqlState::DataCorrupted => {}
            list => files.extend(list?.listed()),
        }
    }
    let mut newest = contents;
    for file in files {
        if newest.is_expired(file.name) {
            continue;
        }
        let checked = read_pieces(objects, file).try_for_each(|piece| piece.map(drop));
        // The retention of a running archive may have removed the file meanwhile.
        if checked.is_err()
            && let Some(list) = read_contents(objects)?
        {
            newest = list.contents;
        }
        let is_replaced =
            matches!(file.name, Name::ColdTables { .. }) && newest.cold_tables() != Some(file);
        if !newest.is_expired(file.name) && !is_replaced {
            findings.files += 1;
            findings.bytes += file.sum.bytes;
            findings.note(checked)?;
        }
    }
    Ok(Some(findings))
}
