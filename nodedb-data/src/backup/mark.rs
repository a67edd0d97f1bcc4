//! Records in the data directory how much of the log the last backup has copied.
//!
//! The file `backed-up` is text: a line `chain EPOCH CORE SEGMENT OFFSET` for each chain, and a
//! last line with the checksum. The log after these positions is kept for the next backup. If the
//! file cannot be read, the next backup begins with checkpoints.

use std::fmt::Write;
use std::path::Path;
use std::rc::Rc;

use nodedb_types::{CoreId, Result};

use super::file::{self, NewFile};
use crate::io::IoHandle;
pub use crate::wal::retained::Ends;
use crate::wal::{ChainId, Position};

pub const MARK: &str = "backed-up";
const MARK_NEW: &str = "backed-up.new";

fn encode(ends: &Ends) -> String {
    let mut text = String::new();
    for (chain, end) in ends {
        let (epoch, core) = (chain.epoch, chain.core.0);
        let (segment, offset) = (end.segment(), end.offset());
        writeln!(text, "chain {epoch} {core} {segment} {offset}")
            .expect("a string takes all that is written");
    }
    let crc = crc32c::crc32c(text.as_bytes());
    format!("{text}crc32c {crc:08x}\n")
}

/// Parses the `backed-up` file, which records how much WAL the last backup has copied. Returns `None` if the text is
/// damaged.
pub fn decode(text: &str) -> Option<Ends> {
    let (body, crc) = text.split_at(text.rfind("crc32c ")?);
    if crc != format!("crc32c {:08x}\n", crc32c::crc32c(body.as_bytes())) {
        return None;
    }
    let line = |line: &str| {
        let mut words = line.strip_prefix("chain ")?.split(' ');
        let mut next = || words.next()?.parse::<u32>().ok();
        let chain = ChainId {
            epoch: next()?,
            core: CoreId(next()?.try_into().ok()?),
        };
        Some((chain, Position::new(next()?, next()?)))
    };
    body.lines().map(line).collect()
}

/// Reads from the data directory how much WAL the last backup has copied. The result is empty if there was no backup.
pub async fn read(io: &Rc<IoHandle>, data_dir: &Path) -> Result<Ends> {
    let bytes = file::read(io, &data_dir.join(MARK)).await?;
    let text = bytes.and_then(|bytes| String::from_utf8(bytes).ok());
    Ok(text.and_then(|text| decode(&text)).unwrap_or_default())
}

/// Records in the data directory how much WAL the last backup has copied, replacing the previous record.
pub async fn write(io: &Rc<IoHandle>, data_dir: &Path, ends: &Ends) -> Result<()> {
    debug_assert_eq!(
        decode(&encode(ends)).as_ref(),
        Some(ends),
        "the mark reads back"
    );
    let aside = data_dir.join(MARK_NEW);
    // An earlier try may have left it.
    let _ = io.unlink(&*aside).await;
    let mut file = NewFile::create(io, &aside).await?;
    file.put(encode(ends).as_bytes()).await?;
    file.finish().await?;
    io.rename(aside, data_dir.join(MARK)).await?;
    Ok(io.sync_dir(data_dir).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ends_are_read_back_and_a_changed_text_is_none() {
        let chain = |epoch, core| ChainId {
            epoch,
            core: CoreId(core),
        };
        let ends: Ends = [
            (chain(3, 0), Position::new(1, 4096)),
            (chain(3, 1), Position::new(0, 8192)),
        ]
        .into();
        let text = encode(&ends);
        assert_eq!(decode(&text), Some(ends));
        assert_eq!(decode(&text.replace("4096", "8192")), None);
        assert_eq!(decode(""), None);
    }
}
