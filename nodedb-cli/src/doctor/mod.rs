//! `ndb doctor`: checks whether this machine suits a server with the given settings, and says what to change.
//!
//! A check is a row of [`CHECKS`]. It sees the limits of this process, which may differ from those of a service. The only
//! write is a temporary file beside or in the data directory, which is unlinked at once. [`production`] has further checks.

mod encryption;
mod ffi;
mod production;

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;
use clap::Args;
use indicatif::HumanBytes;
use nodedb_server::backup::{self, Storage};
use nodedb_server::config::IoSetting;
use nodedb_server::{Config, data_dir, memory, processors};

use crate::exit::Exit;
use crate::serve::Settings;

/// 10,000 connections, and the server's own files.
const OPEN_FILES_WANTED: u64 = 16_384;
const MEMORY_WANTED: u64 = 256 << 20;
const FREE_BYTES_WANTED: u64 = 1 << 30;
/// The WAL of a few cores does not fit into less.
const FREE_BYTES_MIN: u64 = 64 << 20;
/// The sync test ends after so many writes, or so much time.
const SYNCS: u64 = 100;
const SYNCS_TIME_MAX: Duration = Duration::from_secs(2);
const SYNC_SLOW: Duration = Duration::from_millis(10);

/// What the magic number of `statfs` says about a file system that does not suit a database.
#[rustfmt::skip]
const UNSUITABLE: &[(u32, &str)] = &[
    (0x0102_1994, "tmpfs, which loses its files at a restart"),
    (0x8584_58f6, "ramfs, which loses its files at a restart"),
    (0x794c_7630, "overlayfs, which loses its files with the container"),
    (0x0000_6969, "NFS, whose locks and syncs depend on the network"),
    (0xfe53_4d42, "SMB, whose locks and syncs depend on the network"),
    (0x6573_5546, "FUSE, which may ignore syncs"),
];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Level {
    Ok,
    /// The server runs, but slower or with a risk.
    Warning,
    /// The server does not start, or will fail.
    Error,
}

struct Finding {
    level: Level,
    fact: String,
    advice: &'static str,
}

fn finding(level: Level, fact: String, advice: &'static str) -> io::Result<Finding> {
    Ok(Finding {
        level,
        fact,
        advice,
    })
}

fn good(fact: String) -> io::Result<Finding> {
    finding(Level::Ok, fact, "")
}

type Check = fn(&Config) -> io::Result<Finding>;

const CHECKS: &[(&str, Check)] = &[
    ("io_uring", io_uring),
    ("open files", open_files),
    ("memory", memory),
    ("cores", cores),
    ("file system", file_system),
    ("disk space", disk_space),
    ("sync time", sync_time),
    ("clock", clock),
    ("clock source", clock_source),
    ("encryption", encryption::check),
    ("archive", archive),
];

#[derive(Args)]
pub struct Doctor {
    /// Also check the items of the production checklist, and fail for a warning too
    #[arg(long)]
    production: bool,
    #[command(flatten)]
    settings: Settings,
}

/// Runs the diagnostic checks of `ndb doctor` and prints their findings. The exit code is 1 if a check finds an error.
/// Warnings affect it only with `--production`.
pub fn run(doctor: &Doctor) -> Result<Exit> {
    let (config, mut out) = (doctor.settings.load()?, io::stdout());
    let further = production::CHECKS.iter().filter(|_| doctor.production);
    let mut levels = Vec::new();
    for (name, check) in CHECKS.iter().chain(further) {
        let unknown = |error| finding(Level::Warning, format!("cannot be checked: {error}"), "");
        let Finding {
            level,
            fact,
            advice,
        } = check(&config).or_else(unknown)?;
        let label = format!("{level:?}").to_lowercase();
        writeln!(out, "{label:<8} {name:<13} {fact}")?;
        for line in advice.lines() {
            writeln!(out, "{:23}{line}", "")?;
        }
        levels.push(level);
    }
    let count = |level| levels.iter().filter(|own| **own == level).count();
    let (errors, warnings) = (count(Level::Error), count(Level::Warning));
    writeln!(out, "errors: {errors}, warnings: {warnings}")?;
    Ok(if errors > 0 || doctor.production && warnings > 0 {
        Exit::CommandFailed
    } else {
        Exit::Good
    })
}

fn io_uring(config: &Config) -> io::Result<Finding> {
    let (error, level) = match (nodedb_server::probe_uring(), config.io) {
        (Ok(()), IoSetting::Threads) => return good("available, but io is set to threads".into()),
        (Ok(()), _) => return good("available".into()),
        (Err(_), IoSetting::Threads) => return good("not needed: io is set to threads".into()),
        (Err(error), IoSetting::Auto) => (error, Level::Warning),
        (Err(error), IoSetting::Uring) => (error, Level::Error),
    };
    let switch = fs::read_to_string("/proc/sys/kernel/io_uring_disabled");
    let advice = match error.kind() {
        _ if switch.is_ok_and(|value| value.trim() != "0") => {
            "Run sysctl kernel.io_uring_disabled=0. With --io auto, slower threads are used."
        }
        io::ErrorKind::PermissionDenied => {
            "Allow io_uring_setup, io_uring_enter and io_uring_register in the seccomp profile.\n\
             With --io auto, slower threads are used."
        }
        io::ErrorKind::OutOfMemory => {
            "Raise the limit of locked memory: ulimit -l, or LimitMEMLOCK."
        }
        _ => "Use a newer kernel. With --io auto, slower threads are used.",
    };
    finding(level, format!("not available: {error}"), advice)
}

fn archive(config: &Config) -> io::Result<Finding> {
    // An encrypted directory does not tell its group without the key.
    let group = nodedb_server::cluster::group(&config.data_dir, None);
    let group = group.unwrap_or(config.cluster.group);
    let newest = encryption::archive_keys(config).and_then(|keys| {
        let storage = config
            .backups
            .archive
            .clone()
            .map(|at| Storage::new(backup::of_group(&at, group), keys));
        storage
            .map(|storage| backup::newest_archived(&storage, &config.data_dir))
            .transpose()
    });
    match newest {
        Ok(None) => finding(
            Level::Ok,
            "not configured".into(),
            "Production needs one. ndb doctor --production checks that, and the password.",
        ),
        Ok(Some(None)) => good("reachable, and still empty".into()),
        Ok(Some(Some(until))) => {
            let stored = std::time::UNIX_EPOCH + Duration::from_millis(until.unix_ms);
            let age = stored.elapsed().unwrap_or_default().as_secs();
            good(format!(
                "has the commits up to {}, {age} s ago",
                until.time()
            ))
        }
        Err(failure) => finding(
            Level::Error,
            failure.message().to_owned(),
            "Check --archive, --backup-key-file and the AWS_* variables. A restored copy needs a new archive.",
        ),
    }
}

fn open_files(_: &Config) -> io::Result<Finding> {
    let limits = fs::read_to_string("/proc/self/limits")?;
    let line = limits
        .lines()
        .find_map(|l| l.strip_prefix("Max open files"));
    // The server raises the soft limit to the hard one.
    let hard = line.and_then(|line| line.split_whitespace().nth(1));
    let hard = hard.ok_or(io::ErrorKind::NotFound)?;
    let fact = format!("the limit is {hard}");
    match hard.parse::<u64>() {
        Ok(limit) if limit < OPEN_FILES_WANTED => {
            let advice = "Each connection needs one. Raise the hard limit (ulimit -Hn) to 65536.\n\
                The package's service has that limit already.";
            finding(Level::Warning, fact, advice)
        }
        _ => good(fact),
    }
}

fn memory(config: &Config) -> io::Result<Finding> {
    let (own, all) = (memory::of_node(config), memory::of_host());
    let fact = format!(
        "the server would use {} of {}",
        HumanBytes(own),
        HumanBytes(all)
    );
    if own > all {
        finding(
            Level::Error,
            fact,
            "Lower --memory, or the kernel will kill the server.",
        )
    } else if own > all / 5 * 4 {
        let advice = "Lower --memory to 80 % or less: connections and the kernel need the rest.";
        finding(Level::Warning, fact, advice)
    } else if own < MEMORY_WANTED {
        let advice = "Large statements will fail with 53200. Raise --memory to 256MB or more.";
        finding(Level::Warning, fact, advice)
    } else {
        good(fact)
    }
}

fn cores(config: &Config) -> io::Result<Finding> {
    let processors = processors::count();
    let existing = data_dir::shards(&config.data_dir);
    let existing = existing.map_err(|failure| io::Error::other(failure.to_string()))?;
    let shards = existing.or(config.shards);
    let shards = shards.unwrap_or_else(|| data_dir::default_shards(processors));
    match (config.cores, processors::unused(processors, shards)) {
        (Some(cores), _) if cores > shards => {
            let fact = format!("{cores} cores are more than the {shards} shards");
            let advice = "Lower --cores, or create a data directory with more --shards.";
            finding(Level::Error, fact, advice)
        }
        (None, Some(fact)) => finding(Level::Warning, fact, processors::UNUSED_ADVICE),
        (cores, _) => good(format!(
            "{} for {shards} shards",
            cores.unwrap_or(processors)
        )),
    }
}

/// The data directory, or the folder in which it would be created.
fn existing(config: &Config) -> &Path {
    nearest_existing(&config.data_dir)
}

fn nearest_existing(path: &Path) -> &Path {
    path.ancestors()
        .find(|folder| folder.exists())
        .unwrap_or(Path::new("."))
}

fn file_system(config: &Config) -> io::Result<Finding> {
    let (magic, dir) = (
        rustix::fs::statfs(existing(config))?.f_type,
        config.data_dir.display(),
    );
    match UNSUITABLE.iter().find(|(known, _)| *known == magic as u32) {
        Some((_, what)) => {
            let advice = "Put --data-dir on a local disk, such as ext4 or XFS, or on a volume.";
            finding(Level::Warning, format!("{dir} is on {what}"), advice)
        }
        None => good(format!("no known problem with the file system of {dir}")),
    }
}

fn disk_space(config: &Config) -> io::Result<Finding> {
    let disk = rustix::fs::statvfs(existing(config))?;
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    let fact = format!("{} are free", HumanBytes(free));
    let advice = "Free some space. On a full disk, writes fail with 53100.";
    match free {
        ..FREE_BYTES_MIN => finding(Level::Error, fact, advice),
        FREE_BYTES_MIN..FREE_BYTES_WANTED => finding(Level::Warning, fact, advice),
        _ => good(fact),
    }
}

fn sync_time(config: &Config) -> io::Result<Finding> {
    let folder = existing(config);
    let mut times = match measure_syncs(folder) {
        Ok(times) => times,
        Err(error) => {
            let advice = "Run this command as the server's user, or specify another --data-dir.";
            return finding(
                Level::Error,
                format!("cannot write in {}: {error}", folder.display()),
                advice,
            );
        }
    };
    times.sort();
    let (median, slowest) = (times[times.len() / 2], times[times.len() - 1]);
    let ms = |time: Duration| time.as_secs_f64() * 1e3;
    let fact = format!("median {:.2} ms, slowest {:.2} ms", ms(median), ms(slowest));
    let advice = "Each commit waits for a sync. Use an SSD, or write more rows per transaction.";
    if median > SYNC_SLOW {
        finding(Level::Warning, fact, advice)
    } else {
        good(fact)
    }
}

/// Overwrites and syncs blocks of an allocated file, as the WAL does. Returns at least one time.
fn measure_syncs(folder: &Path) -> io::Result<Vec<Duration>> {
    const BLOCK: [u8; 4096] = [0x5a; 4096];
    let path = folder.join(format!(".ndb-doctor-{}", std::process::id()));
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .open(&path)?;
    fs::remove_file(&path)?;
    file.write_all(&vec![0; BLOCK.len() * SYNCS as usize])?;
    file.sync_all()?;
    let (start, mut times) = (Instant::now(), Vec::new());
    for block in 0..SYNCS {
        let begin = Instant::now();
        file.write_all_at(&BLOCK, block * BLOCK.len() as u64)?;
        file.sync_data()?;
        times.push(begin.elapsed());
        if start.elapsed() > SYNCS_TIME_MAX {
            break;
        }
    }
    Ok(times)
}

fn clock(_: &Config) -> io::Result<Finding> {
    let advice =
        "Run chrony or systemd-timesyncd. Expiry, schedules and clusters depend on the clock.";
    if ffi::is_clock_synchronized().ok_or_else(io::Error::last_os_error)? {
        good("synchronized".into())
    } else {
        finding(Level::Warning, "not synchronized".into(), advice)
    }
}

fn clock_source(_: &Config) -> io::Result<Finding> {
    let path = "/sys/devices/system/clocksource/clocksource0/current_clocksource";
    let source = fs::read_to_string(path)?.trim().to_owned();
    let advice =
        "Reading this clock is slow. If the processor allows it, boot with clocksource=tsc.";
    match source.as_str() {
        "hpet" | "acpi_pm" | "jiffies" | "xen" => finding(Level::Warning, source, advice),
        _ => good(source),
    }
}
