//! Starts the exporter of traces, if the settings name a collector.

use std::path::Path;

use nodedb_protocol::otlp::{Collector, Exporter};
use nodedb_transaction::node::Node;
use nodedb_types::{Failure, Result, SqlState};

use crate::config::TraceConfig;
use crate::sockets::cannot;

pub(crate) fn start(config: &TraceConfig, node: &Node) -> Result<Option<Exporter>> {
    let Some(endpoint) = config.endpoint.clone() else {
        return Ok(None);
    };
    let headers = config.headers_file.as_deref().map(headers).transpose()?;
    let collector = Collector {
        endpoint,
        headers: headers.unwrap_or_default(),
        ratio: config.ratio.unwrap_or(1.0),
    };
    let (exporter, tracer) = Exporter::start(collector, node.clock.time().clone())?;
    // The node was just made, so it has none yet.
    let _ = node.tracer.set(tracer);
    Ok(Some(exporter))
}

/// They are secrets as a rule, so an error does not quote them.
fn headers(file: &Path) -> Result<Vec<(String, String)>> {
    let text = std::fs::read_to_string(file);
    let text = text.map_err(|e| cannot(&format!("cannot read {}", file.display()), &e))?;
    let header = |line: &str| {
        let (name, value) = line.split_once(':').ok_or_else(|| {
            let message = format!("each line of {} must be Name: value", file.display());
            Failure::new(SqlState::InvalidParameterValue, message)
        })?;
        Ok((name.trim().to_owned(), value.trim().to_owned()))
    };
    text.lines()
        .filter(|line| !line.trim().is_empty())
        .map(header)
        .collect()
}
