//! The memory limit of a node: the setting, or half of the available memory.
//!
//! Available is the machine's memory or, in a container, the lowest limit of the process's cgroup and its ancestors, in
//! version 1 or 2.

use std::path::{Path, PathBuf};

use nodedb_types::limits::{BUFFER_POOL_BYTES_MIN, CORE_BUFFER_BYTES, PROCESS_BYTES};

use crate::config::Config;

/// Where it cannot be found out, bytes.
const UNKNOWN: u64 = 2 << 30;

/// Returns the node's total memory limit in bytes, for statements, rows, keys and indexes together.
pub fn of_node(config: &Config) -> u64 {
    config.memory.unwrap_or_else(|| of_host() / 2)
}

/// Returns the bytes that each core has for data. Statements have a quarter of the memory, and the process needs some for itself.
pub(crate) fn of_data(config: &Config, cores: u16) -> usize {
    let memory = usize::try_from(of_node(config)).unwrap_or(usize::MAX);
    let of_core = (memory / 4 * 3).saturating_sub(PROCESS_BYTES) / usize::from(cores);
    of_core.saturating_sub(CORE_BUFFER_BYTES)
}

/// Returns the largest size of each core's buffer pool, in bytes.
pub(crate) fn of_buffer_pool(config: &Config, cores: u16) -> usize {
    (of_data(config, cores) / 3 * 2).max(BUFFER_POOL_BYTES_MIN)
}

/// Returns the memory of the machine, or the limit of the process's cgroup, in bytes.
pub fn of_host() -> u64 {
    let read = |path: &Path| std::fs::read_to_string(path).ok();
    let machine = read(Path::new("/proc/meminfo")).and_then(|text| total(&text));
    let groups = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
    let limits = limit_files(&groups)
        .into_iter()
        .filter_map(|path| limit(&read(&path)?));
    limits.chain(machine).min().unwrap_or(UNKNOWN)
}

/// The files that may have a limit for the process. `groups` is the text of `/proc/self/cgroup`.
///
/// In a container, the root may be the process's own group although that has a longer name. It is among the ancestors.
fn limit_files(groups: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for (controller, root, name) in [
        ("", "/sys/fs/cgroup", "memory.max"),
        ("memory", "/sys/fs/cgroup/memory", "memory.limit_in_bytes"),
    ] {
        let own = own_group(groups, controller).unwrap_or_default();
        let own = Path::new(root).join(own.trim_start_matches('/'));
        let ancestors = own.ancestors().take_while(|path| path.starts_with(root));
        files.extend(ancestors.map(|path| path.join(name)));
    }
    files
}

/// The total in the text of `/proc/meminfo`.
fn total(meminfo: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|l| l.strip_prefix("MemTotal:"))?;
    let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    kib.checked_mul(1024)
}

/// The process's group for a controller, in the text of `/proc/self/cgroup`. The line of version 2 names none.
fn own_group<'a>(text: &'a str, controller: &str) -> Option<&'a str> {
    text.lines().find_map(|line| {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        controllers
            .split(',')
            .any(|own| own == controller)
            .then_some(group)
    })
}

/// The limit in the text of a group's file. Without one, version 2 has a word there, and version 1 a huge number.
fn limit(text: &str) -> Option<u64> {
    text.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_system_says_is_read() {
        let meminfo = "MemTotal:       16314076 kB\nMemFree:         1000 kB\n";
        assert_eq!(total(meminfo), Some(16_314_076 * 1024));
        assert_eq!(total("MemFree: 1000 kB\n"), None);
        assert_eq!(
            own_group("1:cpu:/a\n0::/user.slice/b\n", ""),
            Some("/user.slice/b")
        );
        assert_eq!(limit("536870912\n"), Some(512 << 20));
        assert_eq!(limit("max\n"), None);
        assert!(of_host() > 64 << 20);
    }

    #[test]
    fn the_limits_of_version_1_count() {
        let files = limit_files("3:cpu:/other\n2:hugetlb,memory:/docker/a\n");
        for group in ["memory/docker/a", "memory/docker", "memory"] {
            let file = format!("/sys/fs/cgroup/{group}/memory.limit_in_bytes");
            assert!(files.contains(&file.into()), "{files:?}");
        }
    }
}
