//! A Parquet file that has no path, as a table. An upload is such a file: it may be encrypted on disk.

use std::io::{self, BufReader, Read};
use std::sync::Arc;

use bytes::Bytes;
use nodedb_expr::catalog::pruning::Pruning;
use nodedb_expr::catalog::{Pieces, ResultColumn, VirtualTable};
use nodedb_types::{DataType, Failure, Result};
use parquet::file::reader::{ChunkReader, Length};

use super::parquet::{Survey, read};
use super::{Columns, Scan, or_failure};
use crate::parquet::values::Nanoseconds;

/// Fills the buffer with the bytes of a file from an offset on.
type ReadAt = Arc<dyn Fn(u64, &mut [u8]) -> Result<()> + Send + Sync>;

/// A file that is read through a function. As a [`Read`] it begins at its first byte.
#[derive(Clone)]
pub struct Upload {
    read_at: ReadAt,
    bytes: u64,
    /// Where the next sequential read begins.
    at: u64,
}

impl Upload {
    /// `read_at` fills a buffer from an offset on. It is never asked for more than the `bytes` that the file has.
    pub fn new(
        bytes: u64,
        read_at: impl Fn(u64, &mut [u8]) -> Result<()> + Send + Sync + 'static,
    ) -> Upload {
        Upload {
            read_at: Arc::new(read_at),
            bytes,
            at: 0,
        }
    }

    /// Opens the file as Parquet. Reading fails on a time that is finer than a microsecond.
    pub fn table(self) -> Result<Arc<dyn VirtualTable>> {
        let mut survey = Survey::default();
        survey.add(self.clone())?;
        Ok(Arc::new(UploadTable {
            file: self,
            count: survey.rows,
            columns: survey.columns(),
        }))
    }

    fn reader_at(&self, at: u64) -> Upload {
        Upload { at, ..self.clone() }
    }
}

impl Read for Upload {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.bytes.saturating_sub(self.at).min(buffer.len() as u64) as usize;
        if count > 0 {
            (self.read_at)(self.at, &mut buffer[..count]).map_err(io::Error::other)?;
        }
        self.at += count as u64;
        Ok(count)
    }
}

impl Length for Upload {
    fn len(&self) -> u64 {
        self.bytes
    }
}

impl ChunkReader for Upload {
    type T = BufReader<Upload>;

    fn get_read(&self, start: u64) -> parquet::errors::Result<BufReader<Upload>> {
        Ok(BufReader::new(self.reader_at(start)))
    }

    fn get_bytes(&self, start: u64, length: usize) -> parquet::errors::Result<Bytes> {
        // The file declares the length, so it is checked before memory is allocated.
        if start.saturating_add(length as u64) > self.bytes {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        let mut bytes = vec![0; length];
        self.reader_at(start).read_exact(&mut bytes)?;
        Ok(bytes.into())
    }
}

struct UploadTable {
    file: Upload,
    columns: Columns,
    count: u64,
}

impl VirtualTable for UploadTable {
    fn columns(&self) -> Vec<ResultColumn> {
        let column =
            |(name, data_type): &(String, DataType)| ResultColumn::plain(name.clone(), *data_type);
        self.columns.iter().map(column).collect()
    }

    fn rows(&self) -> Result<arrow::array::RecordBatch> {
        Err(Failure::internal("a file is read piece by piece"))
    }

    fn pieces(&self, wanted: &[usize]) -> Option<Pieces> {
        let scan = Scan {
            columns: self.columns.clone(),
            wanted: wanted.into(),
            pruning: Pruning::NONE,
        };
        let pieces = read(self.file.clone(), &scan, Nanoseconds::Refused, drop);
        Some(or_failure(pieces))
    }

    fn count(&self) -> Option<u64> {
        Some(self.count)
    }
}
