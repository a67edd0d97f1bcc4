//! The background job that deletes the file sets that nothing names any more.

use futures::future::LocalBoxFuture;
pub use nodedb_ddl::lake::protection::FileModes;
use nodedb_ddl::lake::sweep;
use nodedb_transaction::background::{BackgroundJob, JobContext};
use nodedb_types::Result;

pub struct FileSetCleanup;

impl BackgroundJob for FileSetCleanup {
    fn run<'a>(&'a mut self, context: &'a JobContext) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move { sweep::run(&context.worker, &|| context.must_stop()).await })
    }
}
