//! Lets a schema change name files in a bucket, although it binds on a worker, which must not wait for the store (O1).
//!
//! An attempt that meets a new URL fails. The files are then opened on another thread, and the statement runs again.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::future::LocalBoxFuture;
use nodedb_expr::catalog::{FileWriter, Files, ResultColumn, VirtualTable};
use nodedb_transaction::execute::compute::offload;
use nodedb_transaction::transaction::StatementContext;
use nodedb_types::{Failure, Result, SqlState};

/// The outcome of opening each URL, or `None` while it is not opened.
type Tables = HashMap<String, Option<Result<Arc<dyn VirtualTable>>>>;

/// The files of the node, as one schema change sees them.
pub(super) struct RemoteFiles {
    files: Arc<dyn Files>,
    tables: Mutex<Tables>,
}

impl RemoteFiles {
    /// Returns `None` if the node reads no files.
    pub fn of(context: &StatementContext) -> Option<Arc<RemoteFiles>> {
        let (files, tables) = (context.worker.node.files.get()?.clone(), Mutex::default());
        Some(Arc::new(RemoteFiles { files, tables }))
    }

    fn tables(&self) -> MutexGuard<'_, Tables> {
        self.tables.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Opens a URL that the last attempt has asked for in vain. Returns false if there is none.
    pub fn open_wanted<'a>(
        &'a self,
        context: &'a StatementContext,
    ) -> LocalBoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            let wanted = self
                .tables()
                .iter()
                .find_map(|(path, table)| table.is_none().then(|| path.clone()));
            let Some(path) = wanted else { return Ok(false) };
            let files = self.files.clone();
            let open = move || Ok((files.table(&path), path));
            let (table, path) = offload(&context.worker, &context.deadline, open).await?;
            self.tables().insert(path, Some(table));
            Ok(true)
        })
    }
}

impl Files for RemoteFiles {
    fn table(&self, path: &str) -> Result<Arc<dyn VirtualTable>> {
        if !path.contains("://") {
            return self.files.table(path);
        }
        let opened = self.tables().entry(path.to_owned()).or_default().clone();
        opened.unwrap_or_else(|| Err(Failure::new(SqlState::IoError, "the file is not open yet")))
    }

    fn exact_table(&self, path: &str) -> Result<Arc<dyn VirtualTable>> {
        self.files.exact_table(path)
    }

    fn create(&self, path: &str, columns: &[ResultColumn]) -> Result<Box<dyn FileWriter>> {
        self.files.create(path, columns)
    }
}
