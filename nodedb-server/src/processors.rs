//! Chooses the processors to which cores are pinned, and compares the number of cores with that of the shards.
//!
//! A core is pinned only to a processor of the process's affinity mask that no other node has claimed. A claim is a socket
//! with an abstract name, so it needs no file and ends with its process. Nodes in different network namespaces do not see
//! each other's claims.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::thread::available_parallelism;

use nodedb_bridge::schedule;

/// Returns the number of processors that this process may use.
pub fn count() -> u16 {
    if let Some(planted) = crate::planted::processors() {
        return planted;
    }
    available_parallelism().map_or(1, |n| n.get().min(usize::from(u16::MAX)) as u16)
}

/// Returns a warning if the machine has more processors than the data directory has shards. The extra processors then
/// cannot run a data plane core.
pub fn unused(processors: u16, shards: u16) -> Option<String> {
    (processors > shards)
        .then(|| format!("only {shards} of {processors} processors are used for the data plane, one for each shard"))
}

/// The hint for the warning that the data plane cannot use all processors, because there are too few shards.
pub const UNUSED_ADVICE: &str =
    "The number of shards is fixed. For more cores, load a dump into a new data directory.";

/// The processors claimed for pinning this node's cores: one per core, or none at all. Dropping it releases the claims.
#[derive(Default)]
pub(crate) struct Pinning(Vec<(usize, UnixDatagram)>);

impl Pinning {
    /// Reserves one CPU for each of `cores` data plane threads, so that other nodes on this machine do not pin theirs to
    /// it. Reserves nothing if too few CPUs are free, and the threads then stay unpinned.
    pub fn take(cores: u16) -> Pinning {
        Pinning::among("nodedb-processor", &schedule::processors(), cores)
    }

    fn among(prefix: &str, allowed: &[usize], cores: u16) -> Pinning {
        let claim = |processor: &usize| {
            let name = SocketAddr::from_abstract_name(format!("{prefix}-{processor}")).ok()?;
            Some((*processor, UnixDatagram::bind_addr(&name).ok()?))
        };
        let cores = usize::from(cores);
        let claimed: Vec<_> = allowed.iter().filter_map(claim).take(cores).collect();
        if claimed.len() == cores {
            Pinning(claimed)
        } else {
            Pinning::default()
        }
    }

    /// Returns the CPU to which the data plane thread number `core` is pinned, or `None` if the threads are not pinned.
    pub fn of_core(&self, core: u16) -> Option<usize> {
        let claim = self.0.get(usize::from(core));
        claim.map(|(processor, _)| *processor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_nodes_get_different_processors_of_the_mask() {
        let prefix = format!("nodedb-test-{}", std::process::id());
        let take = |cores| Pinning::among(&prefix, &[4, 5, 8, 9, 11], cores);
        let of = |claims: &Pinning| [0, 1].map(|core| claims.of_core(core));
        let (first, second) = (take(2), take(2));
        assert_eq!(of(&first), [Some(4), Some(5)]);
        assert_eq!(of(&second), [Some(8), Some(9)]);
        assert_eq!(of(&take(2)), [None, None], "one is not enough");
        assert_eq!(of(&take(1)), [Some(11), None]);
        drop(first);
        assert_eq!(of(&take(2)), [Some(4), Some(5)]);
    }
}
