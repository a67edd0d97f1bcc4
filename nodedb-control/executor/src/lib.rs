//! The relational executor and `EXPLAIN`. This is the only crate that uses DataFusion.
//!
//! An [`Executor`] runs a relational plan of `nodedb-planner` on threads of its own. It reads rows through [`Scans`], which
//! the control plane implements, and spills to [`TemporaryFiles`] when a statement's memory is used up.

mod explain;
mod ledger;
#[cfg(test)]
mod merge_tests;
mod run;

pub use explain::{Analyzed, Estimates, Explained, explain};
pub use ledger::ByteLedger;
pub use run::{
    Executor, ExecutorConfig, Host, Outline, Reports, RowStream, RunContext, ScanItem, ScanRun,
    ScanStream, Scans, SmallContext, SmallResult, TemporaryFile, TemporaryFiles,
    TemporaryFilesConfig, Waiting, pause, run_cached, run_inline, run_seeks, run_small,
    run_small_parts,
};
