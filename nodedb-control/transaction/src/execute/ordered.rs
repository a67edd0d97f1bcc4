//! A streaming merge of the cores' sorted rows. It holds one batch per core.

use arrow::array::RecordBatch;
use nodedb_bridge::reply::{Frame, ReplyReader};
use nodedb_planner::plan::Merge;
use nodedb_types::{Failure, Result};

use nodedb_dispatch::collect::{broken_off, unexpected};

pub struct Ordered {
    merge: Merge,
    /// What the cores still have to give, by core.
    cores: Vec<Core>,
}

struct Core {
    reader: ReplyReader,
    /// Its next rows, once they are here.
    head: Option<RecordBatch>,
}

impl Ordered {
    pub fn new(merge: Merge, readers: Vec<ReplyReader>) -> Ordered {
        let core = |reader| Core { reader, head: None };
        Ordered {
            merge,
            cores: readers.into_iter().map(core).collect(),
        }
    }

    /// Merges the sorted replies of the cores, and returns the next rows in sort order. Returns an empty list at the end.
    pub async fn next(&mut self) -> Result<Vec<RecordBatch>> {
        let mut at = 0;
        while at < self.cores.len() {
            let core = &mut self.cores[at];
            if core.head.is_some() {
                at += 1;
                continue;
            }
            match core.reader.next().await {
                Some(Frame::Batch(batch)) if batch.num_rows() == 0 => {}
                Some(Frame::Batch(batch)) => core.head = Some(batch),
                Some(Frame::End(_)) => {
                    self.cores.remove(at);
                }
                Some(Frame::Failed(failure)) if failure.is_of_values() => {
                    return Err(self.first_failure(at, failure).await);
                }
                Some(Frame::Failed(failure)) => return Err(failure),
                Some(other) => return Err(unexpected(&other)),
                None => return Err(broken_off()),
            }
        }
        let heads = Vec::from_iter(self.cores.iter_mut().flat_map(|core| core.head.take()));
        if heads.len() <= 1 {
            return Ok(heads);
        }
        let (merged, given) = self.merge.first(&heads)?;
        for ((core, head), given) in self.cores.iter_mut().zip(heads).zip(given) {
            let left = head.num_rows() - given;
            core.head = (left > 0).then(|| head.slice(given, left));
        }
        Ok(merged)
    }

    /// The failure that counts when a core's rows have made it fail: that of the first core that
    /// fails, so that it is no matter of time.
    async fn first_failure(&mut self, at: usize, failure: Failure) -> Failure {
        self.cores.truncate(at);
        for core in &mut self.cores {
            loop {
                match core.reader.next().await {
                    Some(Frame::Batch(_)) => {}
                    Some(Frame::Failed(earlier)) => return earlier,
                    Some(_) | None => break,
                }
            }
        }
        failure
    }
}
