//! The settings of forks, and the parsers of their values.

use std::path::PathBuf;

use nodedb_transaction::node::principal::inherited::Expiries;
use nodedb_types::scram::Verifier;

/// The settings of a node's forks.
#[derive(Clone, PartialEq, Debug)]
pub struct ForkConfig {
    /// The ports on which forks listen. Without them, a server creates no forks.
    pub ports: Option<ForkPorts>,
    /// The setting `memory` of each fork, in bytes.
    pub memory: u64,
    /// The folder with the data directories of the forks. `None` stands for `forks` in the data directory.
    pub dir: Option<PathBuf>,
    /// In the process of a fork, the password that the superuser has in the source.
    pub(crate) source_password: Option<Verifier>,
    /// In the process of a fork from the past, the only other roles that may log in, with their passwords in the source.
    pub(crate) source_superusers: Option<Vec<nodedb_protocol::login::KnownLogin>>,
    /// In the process of a fork from the present, the logins that the source has accepted at its start.
    pub(crate) source_logins: Option<Expiries>,
}

impl Default for ForkConfig {
    fn default() -> ForkConfig {
        ForkConfig {
            ports: None,
            memory: 256 << 20,
            dir: None,
            source_password: None,
            source_superusers: None,
            source_logins: None,
        }
    }
}

/// A range of at least two ports. Each fork takes two in a row: one for SQL, and one for HTTP.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ForkPorts {
    first: u16,
    last: u16,
}

impl ForkPorts {
    /// Parses a range such as `7000-7019`. An empty text or `none` stands for no range.
    pub(super) fn parse(text: &str) -> Result<Option<ForkPorts>, String> {
        if matches!(text, "" | "none") {
            return Ok(None);
        }
        let port = |text: &str| text.trim().parse::<u16>().ok();
        match text.split_once('-').map(|(a, b)| (port(a), port(b))) {
            Some((Some(first), Some(last))) if 0 < first && first < last => {
                Ok(Some(ForkPorts { first, last }))
            }
            _ => Err(format!(
                "\"{text}\" is not a range of at least two ports, such as 7000-7019"
            )),
        }
    }

    /// The first port of each pair, in ascending order.
    pub(crate) fn pairs(self) -> impl Iterator<Item = u16> {
        (self.first..self.last).step_by(2)
    }

    /// Whether the range has this port and the next one.
    pub(crate) fn has_pair(self, port: u16) -> bool {
        (self.first..self.last).contains(&port)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_has_whole_pairs_of_ports() {
        let pairs = |text| ForkPorts::parse(text).map(|own| Vec::from_iter(own.unwrap().pairs()));
        assert_eq!(pairs("7000-7003"), Ok(vec![7000, 7002]));
        assert_eq!(pairs("7000 - 7004"), Ok(vec![7000, 7002]));
        assert_eq!(pairs("65534-65535"), Ok(vec![65534]));
        for wrong in ["7000", "7000-7000", "7001-7000", "0-9", "1-70000", "a-b"] {
            assert!(ForkPorts::parse(wrong).is_err(), "{wrong}");
        }
        assert_eq!(ForkPorts::parse("none"), Ok(None));
    }
}
