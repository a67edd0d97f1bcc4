//! `COPY … FROM STDIN` and `COPY … TO STDOUT`: rows as text, CSV or PostgreSQL's binary format.

use nodedb_types::Result;
use nodedb_types::wire::Request;

use crate::{Channel, Rows};

/// Bytes of data in one frame.
const PIECE_BYTES: usize = 64 << 10;

impl Channel {
    /// Starts a `COPY … FROM STDIN` or `COPY … TO STDOUT`. To load, call [`Rows::send_data`] and then [`Rows::end_data`].
    /// To export, call [`Rows::next_data`]. Afterwards, [`Rows::finish`] returns the number of rows.
    ///
    /// A load is atomic. It writes nothing if it fails, or if the `Rows` is dropped before the data ends. Send no other
    /// request on this connection until the data has ended. Fails with 0A000 if the server is too old.
    pub async fn copy(&self, statement: &str) -> Result<Rows> {
        let text = statement.to_owned();
        self.current().await?.send(&Request::Copy { text }).await
    }
}

impl Rows {
    /// Sends data for a [`Channel::copy`]. The data may be split at any byte. Fails as soon as the server has refused
    /// earlier data.
    pub async fn send_data(&mut self, data: &[u8]) -> Result<()> {
        for piece in data.chunks(PIECE_BYTES) {
            while self.answer.has_arrived() && self.done().is_none() {
                self.receive().await?;
            }
            self.answer.send_data(piece).await?;
        }
        Ok(())
    }

    /// Tells the server that all data of a `COPY … FROM STDIN` has been sent. See [`Channel::copy`].
    pub async fn end_data(&mut self) -> Result<()> {
        self.answer.send_data(&[]).await
    }

    /// Returns the next piece of data from a [`Channel::copy`], or `None` at the end. A piece may end in the middle of a
    /// row.
    pub async fn next_data(&mut self) -> Result<Option<Vec<u8>>> {
        while self.data.is_none() && self.done().is_none() {
            self.receive().await?;
        }
        Ok(self.data.take())
    }
}
