//! The options that open an encrypted data directory, and `ndb key`.

use std::io::{IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, bail};
use clap::{Args, Subcommand};
use nodedb_server::data_dir::key::{self, DirectoryKey, KeySource, Secret};

/// The options of every command that opens a data directory. `ndb serve` has settings of the same names.
#[derive(Args)]
pub struct KeyOptions {
    /// The file with the key of an encrypted data directory; a new directory is encrypted with it
    #[arg(long, value_name = "FILE", env = "NODEDB_KEY_FILE")]
    key_file: Option<PathBuf>,
    /// A shell command that prints the key, instead of a file
    #[arg(
        long,
        value_name = "COMMAND",
        env = "NODEDB_KEY_COMMAND",
        hide_env_values = true
    )]
    key_command: Option<String>,
    /// A file whose first line is a passphrase, instead of a key
    #[arg(long, value_name = "FILE", env = "NODEDB_PASSPHRASE_FILE")]
    passphrase_file: Option<PathBuf>,
}

/// Fails if the environment has a secret itself. Ignoring it would make a plain directory that its user takes for encrypted.
pub fn check_environment() -> Result<()> {
    for name in ["NODEDB_KEY", "NODEDB_PASSPHRASE"] {
        if std::env::var_os(name).is_some() {
            bail!("{name} is not supported; put the secret into a file, and set {name}_FILE");
        }
    }
    Ok(())
}

impl KeyOptions {
    /// Reads the secret, if an option names one.
    pub fn load(&self) -> Result<Option<Secret>> {
        let all = [
            self.key_file.clone().map(KeySource::File),
            self.key_command.clone().map(KeySource::Command),
            self.passphrase_file.clone().map(KeySource::PassphraseFile),
        ];
        match &Vec::from_iter(all.into_iter().flatten())[..] {
            [] => Ok(None),
            [source] => {
                crate::ffi::forbid_core_dumps();
                Ok(Some(source.load()?))
            }
            _ => bail!(
                "only one of a key file, a key command and a passphrase file can be specified"
            ),
        }
    }

    /// Reads the secret for a data directory. Without an option, a terminal is asked for its passphrase if it has one.
    pub fn secret(&self, data_dir: &Path) -> Result<Option<Secret>> {
        let given = self.load()?;
        let has_passphrase = || {
            let files = key::stored_files(data_dir).unwrap_or_default();
            files.first().is_some_and(|file| file.has_passphrase())
        };
        if given.is_some() || !std::io::stdin().is_terminal() || !has_passphrase() {
            return Ok(given);
        }
        crate::ffi::forbid_core_dumps();
        let typed = rpassword::prompt_password(format!("Passphrase of {}: ", data_dir.display()))?;
        Ok(Some(Secret::passphrase(typed.into_bytes())?))
    }

    /// Returns the data key of an existing directory, or `None` if it is plain.
    pub fn unlock(&self, data_dir: &Path) -> Result<Option<DirectoryKey>> {
        let secret = self.secret(data_dir)?;
        Ok(DirectoryKey::unlock(data_dir, secret.as_ref())?)
    }

    /// Gives these options to a child `ndb`. They go into its environment, because other users can read its arguments.
    pub fn pass_to(&self, child: &mut Command) {
        child.envs(self.key_file.iter().map(|own| ("NODEDB_KEY_FILE", own)));
        child.envs(
            self.key_command
                .iter()
                .map(|own| ("NODEDB_KEY_COMMAND", own)),
        );
        child.envs(
            self.passphrase_file
                .iter()
                .map(|own| ("NODEDB_PASSPHRASE_FILE", own)),
        );
    }
}

#[derive(Args)]
pub struct Key {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Give the data directory of a stopped server a new key or passphrase, without rewriting its data
    Rotate(Rotate),
}

#[derive(Args)]
struct Rotate {
    /// The encrypted data directory
    data_dir: PathBuf,
    #[command(flatten)]
    old: KeyOptions,
    #[command(flatten)]
    new: NewKey,
}

#[derive(Args)]
#[group(required = true, multiple = false)]
struct NewKey {
    /// The file with the new key in its first line
    #[arg(long, value_name = "FILE")]
    new_key_file: Option<PathBuf>,
    /// A shell command that prints the new key
    #[arg(long, value_name = "COMMAND")]
    new_key_command: Option<String>,
    /// A file whose first line is the new passphrase
    #[arg(long, value_name = "FILE")]
    new_passphrase_file: Option<PathBuf>,
}

pub fn run(arguments: Key) -> Result<()> {
    let Action::Rotate(Rotate { data_dir, old, new }) = arguments.action;
    let new = KeyOptions {
        key_file: new.new_key_file,
        key_command: new.new_key_command,
        passphrase_file: new.new_passphrase_file,
    };
    let old = old.secret(&data_dir)?;
    let new = new.load()?.expect("the parser requires one option");
    let file = key::rotate(&data_dir, old.as_ref(), new)?;
    let (mut out, dir) = (std::io::stdout(), data_dir.display());
    if file.has_passphrase() {
        writeln!(out, "{dir} now opens with the new passphrase")?;
    } else {
        writeln!(out, "{dir} now opens with the key {}", file.master)?;
    }
    writeln!(
        std::io::stderr(),
        "Earlier backups still need the key that they were made with. So does an archive, in order to continue.\n\
         Forks in a --fork-dir keep the old key until the server's next start."
    )?;
    Ok(())
}
