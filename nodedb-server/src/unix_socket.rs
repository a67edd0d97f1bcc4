//! The Unix socket of a node. It has PostgreSQL's name, so `psql -h DIRECTORY -p PORT` finds it.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};

use nodedb_types::Result;

/// A listening Unix socket. Dropping it removes its file.
pub(crate) struct UnixSocket {
    pub listener: UnixListener,
    path: PathBuf,
}

impl UnixSocket {
    /// Listens in `directory`. Replaces the socket of a killed server, but neither that of a running one nor another file.
    pub fn bind(directory: &Path, port: u16) -> Result<UnixSocket> {
        let path = directory.join(format!(".s.PGSQL.{port}"));
        UnixSocket::bind_at(path.clone()).map_err(|error| {
            crate::data_dir::io("cannot listen on", &path, &error).with_hint(
                "Set --unix-socket-dir to an existing directory that the server can write.",
            )
        })
    }

    fn bind_at(path: PathBuf) -> io::Result<UnixSocket> {
        if fs::symlink_metadata(&path).is_ok_and(|file| file.file_type().is_socket())
            && UnixStream::connect(&path).is_err_and(|e| e.kind() == ErrorKind::ConnectionRefused)
        {
            fs::remove_file(&path)?;
        }
        let listener = UnixListener::bind(&path)?;
        let socket = UnixSocket { listener, path };
        // Every local user may connect, as on the loopback address. The directory's permissions can restrict that.
        fs::set_permissions(&socket.path, Permissions::from_mode(0o777))?;
        socket.listener.set_nonblocking(true)?;
        Ok(socket)
    }
}

impl Drop for UnixSocket {
    fn drop(&mut self) {
        // The next start replaces a file that is left.
        let _ = fs::remove_file(&self.path);
    }
}
