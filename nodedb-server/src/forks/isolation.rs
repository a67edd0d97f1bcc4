//! What a fork has in place of the clients for other systems (F3).
//!
//! Every request of a node goes through the port `Outbound` or through a bucket that it opens. A fork gets neither, so no
//! job and no statement needs a check of its own, and `RESUME JOBS` changes nothing about that.

use std::sync::Arc;

use futures::future::LocalBoxFuture;
use nodedb_bridge::outbound::{Answer, ByteStream, Client, Outbound, Request};
use nodedb_files::bucket::{Bucket, CheckWanted};
use nodedb_files::location::Url;
use nodedb_protocol::outbound::Http;
use nodedb_types::Result;
use nodedb_types::replication::connection::{Address, ConnectionString};

use crate::data_dir::fork::refusal;

/// Checks URLs as the source does, so that a schema change has the same outcome. It refuses every connection.
pub(crate) struct Isolated(pub Http);

struct RefusingClient;

fn refuse<'a, T: 'a>() -> LocalBoxFuture<'a, Result<T>> {
    Box::pin(std::future::ready(Err(refusal(
        "connect to another server",
    ))))
}

impl Outbound for Isolated {
    fn check(&self, url: &str) -> Result<()> {
        self.0.check(url)
    }

    fn client(&self) -> Box<dyn Client> {
        Box::new(RefusingClient)
    }

    fn trusting_client(&self, url: &str) -> Result<Box<dyn Client>> {
        Http::trusting(url).map(|_| self.client())
    }

    fn connect<'a>(
        &'a self,
        _: &'a Address,
        _: &'a ConnectionString,
    ) -> LocalBoxFuture<'a, Result<ByteStream>> {
        refuse()
    }
}

impl Client for RefusingClient {
    fn send<'a>(&'a mut self, _: &'a Request<'a>) -> LocalBoxFuture<'a, Result<Answer>> {
        refuse()
    }
}

/// Refuses to open a bucket. An environment without credentials would not do, because a cloud's machine has its own.
pub(crate) fn no_bucket(_: &Url, _: CheckWanted) -> Result<Arc<dyn Bucket>> {
    Err(refusal("use a bucket"))
}
