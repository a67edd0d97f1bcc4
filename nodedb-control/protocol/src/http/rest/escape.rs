//! Escapes `"`, `<` and `>` in the targets of REST requests, before hyper reads them.
//!
//! A URL may not contain these characters, and hyper refuses it. But PostgREST accepts them, and people write `data->>key`
//! or `in.("a,b")` in curl. To find the request lines of a connection, this follows its `Content-Length` headers. After any
//! other framing it changes nothing any more, so it never mistakes a body for a request.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// How much of a line is kept. That holds a method with the API's root, and the name of a header with a length.
const KEPT_BYTES: usize = 48;

#[derive(Clone, Copy, Default, PartialEq)]
enum Place {
    #[default]
    RequestLine,
    /// Among the headers of a request whose body has this length so far.
    Headers(u64),
    /// So many bytes before the end of a body.
    Body(u64),
    Unknown,
}

/// Follows the requests in the bytes of a connection.
#[derive(Default)]
struct Framing {
    place: Place,
    /// The start of the current line.
    line: Vec<u8>,
}

impl Framing {
    fn is_in_target(&self) -> bool {
        let target = self.line.splitn(2, |byte| *byte == b' ').nth(1);
        self.place == Place::RequestLine
            && target.is_some_and(|own| own.starts_with(super::ROOT.as_bytes()))
    }

    /// The place after the current line.
    fn after_line(&self) -> Place {
        let is_empty = matches!(&self.line[..], b"" | b"\r");
        let length = match (self.place, is_empty) {
            (Place::RequestLine, false) => return Place::Headers(0),
            (Place::Headers(length), false) => length,
            (Place::Headers(length @ 1..), true) => return Place::Body(length),
            _ => return Place::RequestLine,
        };
        let mut parts = self.line.splitn(2, |byte| *byte == b':');
        let name = parts.next().unwrap_or_default();
        let is = |wanted: &str| name.eq_ignore_ascii_case(wanted.as_bytes());
        if is("content-length") {
            let whole = parts.next().filter(|_| self.line.len() < KEPT_BYTES);
            let length = whole.and_then(|own| str::from_utf8(own).ok()?.trim().parse().ok());
            length.map_or(Place::Unknown, Place::Headers)
        } else if is("transfer-encoding") || is("upgrade") {
            Place::Unknown
        } else {
            Place::Headers(length)
        }
    }

    /// Reads the next bytes of the connection. Returns what replaces them, if anything must be escaped.
    fn escaped(&mut self, bytes: &[u8]) -> Option<Vec<u8>> {
        let (mut at, mut out, mut copied) = (0, Vec::new(), 0);
        while at < bytes.len() && self.place != Place::Unknown {
            let rest = &bytes[at..];
            if let Place::Body(left) = self.place {
                let taken = left.min(rest.len() as u64);
                at += taken as usize;
                self.place = match left - taken {
                    0 => Place::RequestLine,
                    left => Place::Body(left),
                };
                continue;
            }
            let end = memchr::memchr(b'\n', rest);
            let piece = &rest[..end.unwrap_or(rest.len())];
            (self.line).extend(piece.iter().take(KEPT_BYTES - self.line.len()));
            if self.is_in_target() {
                for found in memchr::memchr3_iter(b'"', b'<', b'>', piece) {
                    out.extend(&bytes[copied..at + found]);
                    out.extend(format!("%{:02X}", piece[found]).bytes());
                    copied = at + found + 1;
                }
            }
            at += piece.len() + 1;
            if end.is_some() {
                self.place = self.after_line();
                self.line.clear();
            }
        }
        (copied > 0).then(|| [&out, &bytes[copied..]].concat())
    }
}

/// An HTTP connection whose REST requests have valid targets.
pub(in crate::http) struct Escaping<S> {
    stream: S,
    framing: Framing,
    /// Bytes that were read and changed, and that the reader has not got yet.
    pending: Bytes,
}

impl<S> Escaping<S> {
    /// Without `has_rest` it passes all bytes on unread.
    pub(in crate::http) fn new(stream: S, has_rest: bool) -> Escaping<S> {
        let mut framing = Framing::default();
        if !has_rest {
            framing.place = Place::Unknown;
        }
        Escaping {
            stream,
            framing,
            pending: Bytes::new(),
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Escaping<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let own = self.get_mut();
        if own.pending.is_empty() {
            let start = buffer.filled().len();
            ready!(Pin::new(&mut own.stream).poll_read(cx, buffer))?;
            let Some(escaped) = own.framing.escaped(&buffer.filled()[start..]) else {
                return Poll::Ready(Ok(()));
            };
            buffer.set_filled(start);
            own.pending = escaped.into();
        }
        let count = own.pending.len().min(buffer.remaining());
        buffer.put_slice(&own.pending.split_to(count));
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Escaping<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_targets_change_wherever_a_read_ends() {
        let raw = "GET /rest/v1/t?a->b=in.(\"<\") HTTP/1.1\r\nX: \">\r\n\r\n";
        let valid = raw.replacen("->b=in.(\"<\")", "-%3Eb=in.(%22%3C%22)", 1);
        let post = format!(
            "POST /rest/v1/t HTTP/1.1\r\ncontent-LENGTH: {}\r\n\r\n{raw}",
            raw.len()
        );
        let other = "GET /v1/query?a>b HTTP/1.1\n\n\r\n";
        let chunked =
            format!("POST /rest/v1/t HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n{raw}");
        let sent = [raw, &post, other, raw, &chunked].concat();
        let expected = [&valid, &post, other, &valid, &chunked].concat();
        for size in 1..=sent.len() {
            let mut framing = Framing::default();
            let read = |piece: &[u8]| framing.escaped(piece).unwrap_or_else(|| piece.to_vec());
            let all: Vec<u8> = sent.as_bytes().chunks(size).flat_map(read).collect();
            assert_eq!(String::from_utf8_lossy(&all), expected, "{size}");
        }
    }
}
