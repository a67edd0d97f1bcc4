//! A file that gets its name only when it is complete and durable.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use nodedb_types::{Failure, Result, SqlState};

use crate::bucket::{OpenBucket, Upload};
use crate::location::Location;
use crate::{modes, remote};

/// A file that is written sequentially, on this machine or in a bucket. Dropping this leaves no file behind.
pub(crate) enum Destination {
    Local(Output, File),
    Bucket(Box<dyn Upload>),
}

impl Destination {
    pub(crate) fn create(location: &Location, buckets: OpenBucket) -> Result<Destination> {
        match location {
            Location::Local(path) => {
                Output::create(path).map(|(output, file)| Destination::Local(output, file))
            }
            Location::Bucket(url) => Ok(Destination::Bucket(
                remote::bucket(buckets, url)?.upload(&url.key),
            )),
        }
    }

    pub(crate) fn publish(self) -> Result<()> {
        match self {
            Destination::Local(output, file) => output.publish(&file),
            Destination::Bucket(upload) => upload.finish(),
        }
    }
}

impl Write for Destination {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Destination::Local(_, file) => file.write(bytes),
            Destination::Bucket(upload) => match upload.write(bytes) {
                Ok(()) => Ok(bytes.len()),
                Err(failure) => Err(io::Error::other(failure.message().to_owned())),
            },
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The temporary and final names of a file that is being written. Dropping this removes the file, unless it was published.
pub(crate) struct Output {
    pub(crate) path: PathBuf,
    unfinished: PathBuf,
}

/// Fails with 42809 if `path` is a device, a pipe or a socket, which renaming a finished file would replace.
pub fn check_replaceable(path: &Path) -> Result<()> {
    let is_special = std::fs::metadata(path).is_ok_and(|own| !own.is_file() && !own.is_dir());
    // `/dev/stdout` can be a link to a regular file.
    if is_special || path.parent() == Some(Path::new("/dev")) {
        let message = format!("\"{}\" is not a regular file", path.display());
        return Err(Failure::new(SqlState::WrongObjectType, message));
    }
    Ok(())
}

impl Output {
    pub(crate) fn create(path: &Path) -> Result<(Output, File)> {
        check_replaceable(path)?;
        let name = path.file_name().and_then(|name| name.to_str());
        let name = name.ok_or_else(|| {
            let message = format!("\"{}\" is not a file name", path.display());
            Failure::new(SqlState::UndefinedFile, message)
        })?;
        // Several statements may write the same file at a time; the last one to end counts.
        static NUMBER: AtomicU64 = AtomicU64::new(0);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let unfinished = format!(".{name}.{}-{number}", std::process::id());
        let output = Output {
            path: path.to_owned(),
            unfinished: path.with_file_name(unfinished),
        };
        // The name can be guessed, so another user may have put a link there. If it cannot be removed, the next call fails.
        let _ = std::fs::remove_file(&output.unfinished);
        let file = modes::private_file()
            .create_new(true)
            .open(&output.unfinished);
        let file = file.map_err(|error| output.failure(&error))?;
        Ok((output, file))
    }

    pub(crate) fn publish(&self, file: &File) -> Result<()> {
        let folder = self.path.parent();
        let folder = folder.filter(|folder| !folder.as_os_str().is_empty());
        file.sync_all()
            .and_then(|()| std::fs::rename(&self.unfinished, &self.path))
            .and_then(|()| File::open(folder.unwrap_or(Path::new("."))))
            .and_then(|folder| folder.sync_all())
            .map_err(|error| self.failure(&error))
    }

    pub(crate) fn failure(&self, error: &std::io::Error) -> Failure {
        let code = match error.kind() {
            std::io::ErrorKind::NotFound => SqlState::UndefinedFile,
            std::io::ErrorKind::PermissionDenied => SqlState::InsufficientPrivilege,
            std::io::ErrorKind::StorageFull => SqlState::DiskFull,
            _ => SqlState::IoError,
        };
        let message = format!("cannot write \"{}\": {error}", self.path.display());
        Failure::new(code, message)
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        // A published file has another name.
        let _ = std::fs::remove_file(&self.unfinished);
    }
}
