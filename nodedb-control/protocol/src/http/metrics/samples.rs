//! The metrics of Prometheus's remote writes and reads.

use std::sync::atomic::Ordering;

use nodedb_transaction::node::Node;

use super::{head, line};
use crate::shared::Listening;

pub(super) fn write(out: &mut String, node: &Node) {
    let counts = &node.shared().samples;
    #[rustfmt::skip]
    let metrics = [
        ("ndb_prometheus_written_samples_total", "Samples that remote writes have stored.", &counts.written),
        ("ndb_prometheus_duplicate_samples_total", "Samples of remote writes that were skipped, because their series has one at that time.", &counts.duplicates),
        ("ndb_prometheus_read_samples_total", "Samples that remote reads have fetched.", &counts.read),
        ("ndb_prometheus_refused_writes_total", "Remote writes that were refused with a 4xx status for their size, contents or privileges, in whole or in part.", &counts.refused_writes),
    ];
    for (name, help, value) in metrics {
        head(out, name, "counter", help);
        line(out, &format!("{name} {}", value.load(Ordering::Relaxed)));
    }
    let name = "ndb_prometheus_refused_samples_total";
    let help = "Samples of remote writes that cannot be stored, by reason.";
    head(out, name, "counter", help);
    for (reason, value) in [
        ("histogram", &counts.histograms),
        ("exemplar", &counts.exemplars),
        ("labels", &counts.invalid_labels),
        ("timestamp", &counts.invalid_timestamps),
        ("retention", &counts.expired),
        ("conflict", &counts.conflicts),
    ] {
        let value = value.load(Ordering::Relaxed);
        line(out, &format!("{name}{{reason=\"{reason}\"}} {value}"));
    }
}
