//! Where the operator's secret comes from: a file, a command or a passphrase. No message shows any of its bytes (K3).

use std::fmt;
use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use nodedb_encryption::{Key, Zeroizing};
use nodedb_types::{Failure, Result, SqlState};

use crate::data_dir;

/// The most bytes of a key file, of a passphrase, and of the output of a key command. That is about 1,000 keys.
const SECRET_BYTES_MAX: usize = 64 << 10;
/// How long a key command may take. It may ask a person for a password.
const COMMAND_MAX: Duration = Duration::from_secs(60);
const COMMAND_POLL: Duration = Duration::from_millis(2);

/// The way in which the secret of an encrypted data directory is given.
#[derive(Clone, PartialEq, Debug)]
pub enum KeySource {
    /// A file with one master key in each line.
    File(PathBuf),
    /// A shell command that prints what such a file has.
    Command(String),
    /// A file whose first line is a passphrase.
    PassphraseFile(PathBuf),
    Given(Secret),
}

/// What opens an encrypted data directory.
#[derive(Clone, PartialEq)]
pub enum Secret {
    /// At least one master key. The first one encrypts, and all decrypt.
    Keys(Vec<Key>),
    Passphrase(Zeroizing<Vec<u8>>),
}

fn invalid(message: String) -> Failure {
    Failure::new(SqlState::InvalidParameterValue, message)
}

impl Secret {
    /// Fails with 22023 unless `text` is one line that is not empty.
    pub fn passphrase(text: Vec<u8>) -> Result<Secret> {
        let text = Zeroizing::new(text);
        let has_break = text.iter().any(|byte| matches!(byte, b'\n' | b'\r'));
        if text.is_empty() || text.len() >= SECRET_BYTES_MAX || has_break {
            let message =
                "a passphrase must be one line that is neither empty nor longer than 64 kB";
            return Err(invalid(message.to_owned()));
        }
        Ok(Secret::Passphrase(text))
    }

    /// The master keys. Empty for a passphrase.
    pub(crate) fn keys(&self) -> &[Key] {
        match self {
            Secret::Keys(keys) => keys,
            Secret::Passphrase(_) => &[],
        }
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(hidden)")
    }
}

impl KeySource {
    /// Reads the file or runs the command. Fails with 22023 if the result is no secret.
    pub fn load(&self) -> Result<Secret> {
        match self {
            KeySource::File(path) => read_keys(path).map(Secret::Keys),
            KeySource::Command(command) => {
                let output = run(command).map_err(|error| {
                    Failure::new(
                        SqlState::IoError,
                        format!("the key command failed: {error}"),
                    )
                })?;
                parse_keys(&output, "the output of the key command").map(Secret::Keys)
            }
            KeySource::PassphraseFile(path) => {
                let text = File::open(path).and_then(|file| read_until(file, Some(b"\n")));
                let text = text.map_err(|e| data_dir::io("cannot read", path, &e))?;
                Secret::passphrase(text.strip_suffix(b"\r").unwrap_or(&text[..]).to_vec())
            }
            KeySource::Given(secret) => Ok(secret.clone()),
        }
    }

    /// Whether [`KeySource::load`] can return newer master keys. A pipe is read only once.
    pub(crate) fn is_reloadable(&self) -> bool {
        match self {
            KeySource::File(path) => !path.metadata().is_ok_and(|found| !found.is_file()),
            KeySource::Command(_) => true,
            KeySource::PassphraseFile(_) | KeySource::Given(_) => false,
        }
    }
}

/// Reads a file in which each line is a key of 64 hexadecimal digits. Fails with 22023 if it has anything else.
pub(crate) fn read_keys(path: &Path) -> Result<Vec<Key>> {
    if !path.exists()
        && path
            .to_str()
            .is_some_and(|own| parse_keys(own.as_bytes(), "").is_ok())
    {
        let message = "a key was specified in place of the path of a key file";
        return Err(Failure::new(SqlState::InvalidParameterValue, message));
    }
    // The writer of a pipe may keep it open, and end the keys with an empty line.
    let end = (!path.is_file()).then_some(&b"\n\n"[..]);
    let text = File::open(path).and_then(|file| read_until(file, end));
    let text = text.map_err(|e| data_dir::io("cannot read", path, &e))?;
    parse_keys(&text, &path.display().to_string())
}

fn parse_keys(text: &[u8], origin: &str) -> Result<Vec<Key>> {
    let words = text.split(u8::is_ascii_whitespace);
    let keys: Option<Vec<Key>> = words
        .filter(|word| !word.is_empty())
        .map(Key::from_hex)
        .collect();
    keys.filter(|keys| !keys.is_empty()).ok_or_else(|| {
        invalid(format!(
            "{origin} does not contain keys of 64 hexadecimal digits"
        ))
        .with_hint("Create a key with openssl rand -hex 32.")
    })
}

/// Reads to the end of the input, or up to `end`, which is left out. It uses no buffer that would keep a copy, and takes no
/// byte behind `end` out of a pipe.
fn read_until(mut input: impl Read, end: Option<&[u8]>) -> io::Result<Zeroizing<Vec<u8>>> {
    let (mut text, mut byte) = (Zeroizing::new(Vec::with_capacity(SECRET_BYTES_MAX)), [0]);
    while text.len() < SECRET_BYTES_MAX {
        match input.read_exact(&mut byte) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(text),
            read => read?,
        }
        text.push(byte[0]);
        if let Some(len) = end.and_then(|end| text.strip_suffix(end)).map(<[u8]>::len) {
            text.truncate(len);
            return Ok(text);
        }
    }
    Err(io::Error::other("it has more than 64 kB"))
}

/// Runs a key command, and returns its output. Its messages go to the standard error of this process.
fn run(command: &str) -> io::Result<Zeroizing<Vec<u8>>> {
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", command]).stdin(Stdio::null());
    let mut child = shell.stdout(Stdio::piped()).spawn()?;
    output_of(&mut child).inspect_err(|_| {
        // It may have ended already.
        let _ = child.kill().and_then(|()| child.wait());
    })
}

fn output_of(child: &mut Child) -> io::Result<Zeroizing<Vec<u8>>> {
    let (began, (sender, output)) = (Instant::now(), mpsc::channel());
    let too_slow = || io::Error::other(format!("it took more than {} s", COMMAND_MAX.as_secs()));
    let pipe = child.stdout.take().expect("the output is a pipe");
    let thread = std::thread::Builder::new().name("ndb-key-command".to_owned());
    // The receiver may have stopped waiting.
    thread.spawn(move || drop(sender.send(read_until(pipe, None))))?;
    let output = output.recv_timeout(COMMAND_MAX).map_err(|_| too_slow())??;
    while began.elapsed() < COMMAND_MAX {
        match child.try_wait()? {
            Some(status) if status.success() => return Ok(output),
            Some(status) => return Err(io::Error::other(status.to_string())),
            // reason: a wait for a process has no timeout.
            None => std::thread::sleep(COMMAND_POLL),
        }
    }
    Err(too_slow())
}
