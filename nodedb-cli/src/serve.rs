//! `ndb serve`: a node in the foreground, until it is told to stop.

use std::io::IsTerminal;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};
use nodedb_server::config::{SETTINGS, SWITCHES};
use nodedb_server::{Config, Handover, Node, log};
use nodedb_types::Failure;
use tokio::signal::unix::{SignalKind, signal};

/// Name of a setting's flag: dashes for underscores.
fn flag(name: &str) -> String {
    name.replace('_', "-")
}

/// The command-line options that configure the server: a configuration file, and one flag for each entry of [`SETTINGS`].
pub struct Settings {
    file: Option<PathBuf>,
    flags: Vec<(String, String)>,
    /// Whether the source of a fork has started this process.
    is_fork_child: bool,
}

impl Args for Settings {
    fn augment_args(command: Command) -> Command {
        let file = Arg::new("config")
            .long("config")
            .value_name("FILE")
            .value_parser(clap::value_parser!(PathBuf))
            .help("settings as TOML; flags and NODEDB_* override it");
        let fork_child = Arg::new("fork_child")
            .long("fork-child")
            .action(ArgAction::SetTrue)
            .hide(true)
            .help("serve a fork for the server that has started this process");
        let command = command.arg(file).arg(fork_child);
        SETTINGS.iter().fold(command, |command, setting| {
            let argument = Arg::new(setting.name)
                .long(flag(setting.name))
                .value_name("VALUE")
                .help(format!("{} [default: {}]", setting.help, setting.default));
            command.arg(if SWITCHES.contains(&setting.name) {
                argument.num_args(0..=1).default_missing_value("on")
            } else {
                argument
            })
        })
    }

    fn augment_args_for_update(command: Command) -> Command {
        Settings::augment_args(command)
    }
}

impl FromArgMatches for Settings {
    fn from_arg_matches(arguments: &ArgMatches) -> Result<Settings, clap::Error> {
        let flags = SETTINGS.iter().filter_map(|setting| {
            let value = arguments.get_one::<String>(setting.name)?;
            Some((setting.name.to_owned(), value.clone()))
        });
        Ok(Settings {
            file: arguments.get_one("config").cloned(),
            flags: flags.collect(),
            is_fork_child: arguments.get_flag("fork_child"),
        })
    }

    fn update_from_arg_matches(&mut self, arguments: &ArgMatches) -> Result<(), clap::Error> {
        Settings::from_arg_matches(arguments).map(|settings| *self = settings)
    }
}

impl Settings {
    /// Merges the configuration file, the environment and the flags into the server's configuration.
    pub fn load(&self) -> Result<Config> {
        let flags = self.flags.iter().cloned();
        let config = Config::load(self.file.as_deref(), std::env::vars(), flags)
            .map_err(|failure| explained(&failure))?;
        if config.key.is_some() {
            crate::ffi::forbid_core_dumps();
        }
        Ok(config)
    }
}

/// Formats a failure for an operator: its message, with the detail and the hint on separate lines.
pub fn explained(failure: &Failure) -> anyhow::Error {
    let mut text = failure.message().to_owned();
    for more in [failure.detail(), failure.hint()].into_iter().flatten() {
        text.push_str("\n  ");
        text.push_str(more);
    }
    anyhow::anyhow!(text)
}

/// Serves until SIGINT or SIGTERM. SIGHUP reloads the configuration and the certificate for TLS.
pub fn run(settings: &Settings) -> Result<()> {
    let handover = settings.is_fork_child.then(Handover::receive).transpose()?;
    let mut config = Config {
        has_tls: true,
        ..settings.load()?
    };
    if let Some(handover) = handover {
        handover.apply(&mut config);
    }
    log::start(&config.log).map_err(|failure| explained(&failure))?;
    crate::ffi::raise_open_files();
    crate::allocator::watch_memory(nodedb_server::memory::of_node(&config));
    let served = serve(&config);
    log::flush();
    served
}

fn serve(config: &Config) -> Result<()> {
    // `main` derives the exit code from the failure.
    let node = Node::open(config).map_err(anyhow::Error::new)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot wait for signals")?;
    runtime.block_on(run_until_told(&node))?;
    node.stop().map_err(|failure| explained(&failure))
}

/// The line that says that clients are let in.
fn announce(node: &Node) -> Result<()> {
    use std::io::Write;
    let addresses = node.addresses();
    let mut out = std::io::stdout().lock();
    let (pg, http, native) = (addresses.pg, addresses.http, addresses.native);
    write!(out, "ready pg={pg} http={http} native={native}")?;
    if let Some(resp) = addresses.resp {
        write!(out, " resp={resp}")?;
    }
    if let Some(points) = addresses.points {
        write!(out, " points={points}")?;
    }
    if let Some((id, address)) = node.membership() {
        write!(out, " node={id} peer={address}")?;
    }
    if node.group() != 0 {
        write!(out, " group={}", node.group())?;
    }
    writeln!(out)?;
    // Programs read the line above, and some close the pipe after it.
    if out.is_terminal() {
        writeln!(out, "console: {}", addresses.console())?;
    }
    out.flush()?;
    Ok(())
}

/// Says that clients are let in, and returns when a signal ends the server.
async fn run_until_told(node: &Node) -> Result<()> {
    // Before the line is printed: who has read it may send a signal at once.
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let had_terminal = has_terminal();
    announce(node)?;
    if let Err(error) = notify_systemd() {
        eprintln!("ndb: cannot notify the service manager: {error}");
    }
    loop {
        tokio::select! {
            _ = interrupt.recv() => return Ok(()),
            _ = terminate.recv() => return Ok(()),
            () = node.has_ended() => return Ok(()),
            _ = hangup.recv() => {
                // The same signal says that the terminal was closed, which ends what runs in it.
                if had_terminal && !has_terminal() {
                    return Ok(());
                }
                node.reload();
            }
        }
    }
}

/// Tells a service manager that waits for it (`Type=notify`) that the server is ready.
fn notify_systemd() -> std::io::Result<()> {
    let Ok(socket) = std::env::var("NOTIFY_SOCKET") else {
        return Ok(());
    };
    let address = match socket.strip_prefix('@') {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(&socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(b"READY=1", &address)?;
    Ok(())
}

fn has_terminal() -> bool {
    std::io::stdin().is_terminal()
        || std::io::stdout().is_terminal()
        || std::io::stderr().is_terminal()
}
