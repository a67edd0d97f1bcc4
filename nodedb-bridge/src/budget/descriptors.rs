//! Keeps file descriptors for the store, and limits the connections whose clients are not known yet (B2).
//!
//! The process's limit is divided like this, and read anew each time because an operator can change it:
//!
//! | part | size | for |
//! |---|---|---|
//! | reserve | a quarter, at most [`DESCRIPTOR_RESERVE_MAX`] | only the store and the cluster's own connections |
//! | files | as much again | what the node has open in normal operation |
//! | connections | the rest | clients |
//!
//! The kernel always gives out the lowest free number. So [`check`] needs no count: whatever a client causes to be
//! opened is closed again if its number lies in the reserve.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::AsRawFd;
use std::sync::{Arc, Mutex};

use futures::channel::oneshot;
use nodedb_types::limits::DESCRIPTOR_RESERVE_MAX;

use super::share::{Claimant, lock};
use crate::ffi;

/// The descriptors before the reserve that serve new connections while evicted ones are being closed.
const MARGIN: usize = 8;

fn reserve_of(limit: usize) -> usize {
    (limit / 4).min(DESCRIPTOR_RESERVE_MAX)
}

/// The number of file descriptors that clients may not use. They are kept free for data files and for connections
/// between cluster nodes.
pub fn reserve() -> usize {
    reserve_of(ffi::descriptor_limit())
}

/// The number of file descriptors that client connections may use.
pub fn for_connections() -> usize {
    let limit = ffi::descriptor_limit();
    limit - 2 * reserve_of(limit)
}

/// Checks a file or socket that was just opened for a client, and returns it. If it uses one of the reserved file
/// descriptors, closes it and fails with `EMFILE`.
pub fn check<T: AsRawFd>(opened: T) -> io::Result<T> {
    let limit = ffi::descriptor_limit();
    if (opened.as_raw_fd() as usize) < limit - reserve_of(limit) {
        Ok(opened)
    } else {
        Err(io::Error::from_raw_os_error(libc::EMFILE))
    }
}

/// Whether a socket that was just opened has one of the last numbers that clients may use, or a reserved one.
pub fn is_near_reserve(opened: &impl AsRawFd) -> bool {
    let limit = ffi::descriptor_limit();
    opened.as_raw_fd() as usize + MARGIN >= limit - reserve_of(limit)
}

/// Whether an I/O error means "too many open files", in this process (`EMFILE`) or in the system (`ENFILE`).
pub fn are_exhausted(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE))
}

/// Tracks and limits the connections that have not authenticated yet. Clones share the same set.
///
/// At the limit, the address with the most connections loses its oldest one. New connections are always accepted, so
/// idle connections cannot lock other clients out.
#[derive(Clone, Default)]
pub struct Openings(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    by_address: BTreeMap<Claimant, BTreeMap<u64, oneshot::Sender<()>>>,
    count: usize,
    /// Replaces a higher capacity after descriptors have run short, until half of the connections are gone.
    ceiling: Option<usize>,
    last_number: u64,
}

/// A guard for a client connection that has not logged in yet. Until the guard is dropped, the connection counts
/// against the limit on unauthenticated connections ([`Openings`]).
pub struct Opening {
    all: Openings,
    address: Claimant,
    number: u64,
}

/// A signal that an unauthenticated connection has been evicted and must be closed.
pub struct Eviction(oneshot::Receiver<()>);

impl State {
    fn remove(&mut self, address: Claimant, number: u64) -> Option<oneshot::Sender<()>> {
        let own = self.by_address.get_mut(&address)?;
        let evict = own.remove(&number)?;
        if own.is_empty() {
            self.by_address.remove(&address);
        }
        self.count -= 1;
        self.ceiling = self.ceiling.filter(|most| 2 * self.count >= *most);
        Some(evict)
    }

    fn evict(&mut self) -> Option<()> {
        let oldest = self.by_address.iter().filter_map(|(address, own)| {
            Some((std::cmp::Reverse(own.len()), *own.keys().next()?, *address))
        });
        let (_, number, address) = oldest.min()?;
        // The connection's task may have ended.
        let _ = self.remove(address, number)?.send(());
        Some(())
    }
}

impl Openings {
    /// Registers a new unauthenticated connection. Evicts older ones so that at most `capacity` remain.
    pub fn enter(&self, address: Claimant, capacity: usize) -> (Opening, Eviction) {
        let mut state = lock(&self.0);
        let capacity = state.ceiling.map_or(capacity, |most| most.min(capacity));
        while state.count >= capacity && state.evict().is_some() {}
        state.count += 1;
        state.last_number += 1;
        let (number, (evict, evicted)) = (state.last_number, oneshot::channel());
        let own = state.by_address.entry(address).or_default();
        own.insert(number, evict);
        let opening = Opening {
            all: self.clone(),
            address,
            number,
        };
        (opening, Eviction(evicted))
    }

    /// Evicts a few connections, and keeps their number that low. Evicting alone would not do: new connections would take
    /// the freed descriptors without evicting any, and so use up the margin.
    pub fn make_room(&self) {
        let mut state = lock(&self.0);
        let most = (state.count - MARGIN.min(state.count / 2)).max(2);
        while state.count > most && state.evict().is_some() {}
        state.ceiling = Some(most);
    }
}

impl Opening {
    /// Marks the connection as authenticated, so that it can no longer be evicted. Returns false if it has just been
    /// evicted.
    pub fn end(self) -> bool {
        self.remove()
    }

    fn remove(&self) -> bool {
        let evict = lock(&self.all.0).remove(self.address, self.number);
        evict.is_some()
    }
}

impl Drop for Opening {
    fn drop(&mut self) {
        self.remove();
    }
}

impl Eviction {
    /// Waits until this unauthenticated connection must be closed to make room for a newer one. If that never happens, the
    /// future never completes.
    pub async fn happened(self) {
        if self.0.await.is_err() {
            std::future::pending().await
        }
    }
}
