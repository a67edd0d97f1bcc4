//! Reads the body of a request within its size limit and the node's limit for large buffers.

use std::convert::Infallible;

use axum::body::Bytes;
use axum::extract::{FromRequest, Request};
use futures::StreamExt;
use nodedb_types::{Failure, Result, SqlState};

use super::{BODY_BYTES_MAX, Server};
use crate::buffers::Counted;
use crate::shared::Listening;

/// A whole body. Fails with 54000 if it is too long, 53200 without memory, and 08P01 if the client stops sending.
pub(super) struct Received(pub Result<Bytes>);

impl FromRequest<Server> for Received {
    type Rejection = Infallible;

    async fn from_request(request: Request, server: &Server) -> Result<Received, Infallible> {
        Ok(Received(read(request, server).await))
    }
}

async fn read(request: Request, server: &Server) -> Result<Bytes> {
    let mut chunks = request.into_body().into_data_stream();
    let (mut body, mut counted) = (Vec::new(), Counted::new(&server.node.shared().buffers));
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk
            .map_err(|_| Failure::new(SqlState::ProtocolViolation, "incomplete request body"))?;
        if body.len() + chunk.len() > BODY_BYTES_MAX {
            return Err(too_long(BODY_BYTES_MAX));
        }
        counted.resize(body.len() + chunk.len())?;
        body.extend_from_slice(&chunk);
    }
    Ok(counted.attach(body))
}

pub(super) fn too_long(bytes_max: usize) -> Failure {
    let message = format!("the body is longer than {bytes_max} bytes");
    Failure::new(SqlState::ProgramLimitExceeded, message)
        .with_hint("Send the rows in several requests, or use COPY over PostgreSQL's protocol.")
}
