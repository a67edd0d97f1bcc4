//! The settings for peers that are named by their public key, and the parsers of their values.

use std::path::PathBuf;

use nodedb_protocol::outbound::Http;
use nodedb_protocol::peer::{IS_BUILT, Network};
use nodedb_types::{Failure, SqlState};

use super::port_or_off;
use crate::data_dir::io;

/// The settings for peers that are named by their public key.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct PeerConfig {
    pub network: Network,
    /// A file with the private key to use instead of the stored one.
    pub key_file: Option<PathBuf>,
}

/// Splits a list at its commas. `none` and `off` stand for an empty list.
fn items(text: &str) -> impl Iterator<Item = &str> {
    let items = text.split(',').map(str::trim);
    items.filter(|item| !matches!(*item, "" | "none" | "off"))
}

impl PeerConfig {
    pub(super) fn set_port(&mut self, text: &str) -> Result<(), String> {
        self.network.port = port_or_off(text)?;
        self.check_build()
    }

    pub(super) fn set_relays(&mut self, text: &str) -> Result<(), String> {
        for url in items(text) {
            Http::trusting(url).map_err(|failure| failure.message().to_owned())?;
        }
        self.network.relays = items(text).map(str::to_owned).collect();
        self.check_build()
    }

    pub(super) fn set_lookups(&mut self, text: &str) -> Result<(), String> {
        if let Some(other) = items(text).find(|item| !matches!(*item, "lan" | "dht")) {
            return Err(format!("\"{other}\" is not lan or dht"));
        }
        self.network.uses_lan = items(text).any(|item| item == "lan");
        self.network.uses_dht = items(text).any(|item| item == "dht");
        self.check_build()
    }

    pub(super) fn set_key_file(&mut self, text: &str) -> Result<(), String> {
        self.key_file = (!matches!(text, "" | "none")).then(|| text.into());
        self.check_build()
    }

    fn check_build(&self) -> Result<(), String> {
        if IS_BUILT || *self == PeerConfig::default() {
            return Ok(());
        }
        let why = "this build cannot connect to peers by key; use a package, or build with --features iroh";
        Err(why.to_owned())
    }

    /// Reads the private key from `key_file`, if that is set. An error does not quote the file.
    pub(crate) fn private_key(&self) -> Result<Option<[u8; 32]>, Failure> {
        let Some(file) = &self.key_file else {
            return Ok(None);
        };
        let digits = std::fs::read(file).map_err(|e| io("cannot read", file, &e))?;
        let mut key = [0; 32];
        hex::decode_to_slice(digits.trim_ascii(), &mut key).map_err(|_| {
            let message = format!("{} does not have 64 hexadecimal digits", file.display());
            Failure::new(SqlState::InvalidParameterValue, message)
                .with_hint("Create a key with openssl rand -hex 32.")
        })?;
        Ok(Some(key))
    }
}

#[cfg(test)]
mod tests {
    use crate::Config;

    use super::*;

    #[test]
    fn a_build_without_the_transport_accepts_only_off() {
        for (name, on) in [
            ("peer_port", "0"),
            ("peer_relay", "https://a.example, http://[::1]:3340"),
            ("peer_lookup", "lan,dht"),
            ("peer_key_file", "key"),
        ] {
            let set = |value| Config::default().set(name, value, "a test");
            assert_eq!(set(on).is_ok(), IS_BUILT, "{name}");
            assert!(set(if name == "peer_port" { "off" } else { "none" }).is_ok());
        }
        for (name, wrong) in [("peer_relay", "relay:443"), ("peer_lookup", "lan,dns")] {
            assert!(Config::default().set(name, wrong, "a test").is_err());
        }
    }
}
