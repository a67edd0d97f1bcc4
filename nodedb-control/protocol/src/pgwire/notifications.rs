//! Sends a session's notifications: before it reports that it is ready, and at once while it is idle.

use std::pin::pin;

use bytes::{BufMut, BytesMut};
use futures::future::{Either, select};
use nodedb_control::session::Session;

use super::frame::Frame;
use super::reply::{encoded, message};
use super::socket::{End, OUT_BYTES, Socket};

/// Writes the session's unread `NOTIFY` notifications to `out`, until that buffer is full. Any that remain are sent
/// when the connection is idle.
pub fn write(out: &mut BytesMut, session: &Session) {
    if !session.receives_notifications() {
        return;
    }
    let encoding = session.settings.encoding();
    session.listener().read(|process_id, notification| {
        message(out, b'A', |out| {
            out.put_u32(process_id);
            encoded(out, &notification.channel, encoding);
            encoded(out, &notification.payload, encoding);
        });
        out.len() < OUT_BYTES
    });
}

/// Waits for the client's next message. While waiting, forwards `NOTIFY` notifications to the client.
pub async fn next_frame(socket: &mut Socket, session: &Session) -> Result<Frame, End> {
    loop {
        // A client that does not read stops this here, so its backlog stays in the queue, which has a limit.
        socket.flush_if_full().await?;
        let arrived = pin!(session.listener().arrived());
        if let Either::Left((frame, _)) = select(pin!(socket.frame()), arrived).await {
            return frame;
        }
        write(&mut socket.out, session);
    }
}
