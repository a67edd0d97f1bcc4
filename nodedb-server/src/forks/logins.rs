//! Carries revocations from a source to its forks (F5). [`inherited`] says which logins they end.
//!
//! At its first start a fork lists the facts that its catalog has, in the file [`NAME`]. The source sends its own facts at
//! each start, and afterwards as one line through the pipe whenever they change.

use std::collections::BTreeSet;
use std::io::{BufRead, ErrorKind};
use std::path::Path;
use std::sync::{Arc, Weak};

use nodedb_transaction::node::Node;
use nodedb_transaction::node::principal::inherited::{self, Expiries, Inherited};
use nodedb_types::{DatabaseId, Result};

use super::work::spawn;
use crate::data_dir::{io, replace_file};

/// The file in a fork's directory with the names of the inherited facts, one in each line.
const NAME: &str = "fork-logins";

/// The facts of the source. They are computed again only after a catalog has changed.
#[derive(Default)]
pub(super) struct SourceLogins {
    node: Weak<Node>,
    versions: Vec<(DatabaseId, u64)>,
    facts: Arc<Expiries>,
}

impl SourceLogins {
    pub fn of(&mut self, node: &Arc<Node>) -> Arc<Expiries> {
        let catalogs = node.catalogs.all();
        let versions = Vec::from_iter(catalogs.iter().map(|own| (own.database, own.version())));
        if versions != self.versions || !self.node.ptr_eq(&Arc::downgrade(node)) {
            (self.node, self.versions) = (Arc::downgrade(node), versions);
            self.facts = Arc::new(inherited::facts_of(node));
        }
        self.facts.clone()
    }
}

/// Makes the node of a fork follow the logins of its source. Call it before any client is admitted.
pub(crate) fn follow_source(node: &Arc<Node>, dir: &Path, present: &Expiries) -> Result<()> {
    let path = dir.join(NAME);
    let names = match std::fs::read_to_string(&path) {
        Ok(names) => names,
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let names =
                String::from_iter(inherited::facts_of(node).into_keys().map(|own| own + "\n"));
            replace_file(dir, NAME, names.as_bytes())?;
            names
        }
        Err(error) => return Err(io("cannot read", &path, &error)),
    };
    let names = BTreeSet::from_iter(names.lines().map(str::to_owned));
    Inherited::update(node, &names, present);
    let node = Arc::downgrade(node);
    let follow = move || {
        for line in std::io::stdin()
            .lock()
            .lines()
            .map_while(std::io::Result::ok)
        {
            // A line is incomplete only if the source has ended. No inherited login holds then.
            let present = serde_json::from_str(&line).unwrap_or_default();
            if let Some(node) = node.upgrade() {
                Inherited::update(&node, &names, &present);
            }
        }
    };
    spawn(follow).map(drop)
}
