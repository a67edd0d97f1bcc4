//! The metrics of subscriptions. A replication slot is a consumer, and has the metrics of one.

use nodedb_transaction::node::Node;
use nodedb_transaction::node::subscriptions::{self, Listed};

use super::health::kind_of;
use super::{escaped, head, line};

/// A state's position here is its value in `ndb_subscription_state`. The alert rules know these numbers.
const STATES: [&str; 7] = [
    "streaming",
    "starting",
    "copying",
    "retrying",
    "stopped",
    "disabled",
    "held",
];

/// A metric's name, its help text, and its value for a subscription if that is known.
type Metric = (&'static str, &'static str, fn(&Listed) -> Option<f64>);

#[rustfmt::skip]
const METRICS: [Metric; 7] = [
    ("ndb_subscription_state", "0 streaming, 1 starting, 2 copying, 3 retrying, 4 stopped, 5 disabled, 6 held.", state),
    ("ndb_subscription_lag_seconds", "Age of the oldest commit that a subscription has not applied. Without a connection, the time since its last message.", |own| own.lag_seconds),
    ("ndb_subscription_copied_rows_total", "Rows that the first copies of a subscription have loaded.", |own| Some(own.progress.rows_copied as f64)),
    ("ndb_subscription_changes_total", "Changes that a subscription has applied.", |own| Some(own.progress.changes as f64)),
    ("ndb_subscription_missing_rows_total", "Updates and deletes of a subscription that found no row.", |own| Some(own.progress.missing_rows as f64)),
    ("ndb_subscription_ignored_changes_total", "Changes of tables that wait for REFRESH PUBLICATION.", |own| Some(own.progress.ignored_changes as f64)),
    ("ndb_subscription_failures_total", "Failed attempts of a subscription to copy or to apply.", |own| Some((own.progress.apply_errors + own.progress.copy_errors) as f64)),
];

fn state(subscription: &Listed) -> Option<f64> {
    let at = STATES.iter().position(|name| *name == subscription.state);
    at.map(|at| at as f64)
}

pub(super) fn write(out: &mut String, node: &Node) {
    let mut all = Vec::new();
    for catalog in &node.catalogs.snapshots() {
        let database = escaped(&catalog.database().name);
        for own in subscriptions::list(node, catalog) {
            let name = escaped(&own.definition.name);
            let labels = format!("database=\"{database}\",subscription=\"{name}\"");
            all.push((labels, own));
        }
    }
    for (name, help, value) in METRICS {
        head(out, name, kind_of(name), help);
        for (labels, own) in &all {
            if let Some(value) = value(own) {
                line(out, &format!("{name}{{{labels}}} {value}"));
            }
        }
    }
    let name = "ndb_subscription_error";
    let help = "1 while a subscription fails. The label sqlstate has the code of its last error.";
    head(out, name, "gauge", help);
    for (labels, own) in &all {
        if let Some(error) = &own.progress.failure {
            let code = error.sqlstate();
            line(out, &format!("{name}{{{labels},sqlstate=\"{code}\"}} 1"));
        }
    }
}
