//! Messages to a client, written straight into the output buffer.

use bytes::{BufMut, BytesMut};
use nodedb_control::session::transaction::Status;
use nodedb_expr::catalog::ResultColumn;
use nodedb_types::Failure;
use nodedb_types::notice::Level;
use nodedb_types::text::encoding::Encoding;

use super::frame::Format;

/// Writes one pgwire message: the type byte `kind`, the length, and then the content that the closure `body` appends.
pub fn message(out: &mut BytesMut, kind: u8, body: impl FnOnce(&mut BytesMut)) {
    out.put_u8(kind);
    let at = out.len();
    out.put_u32(0);
    body(out);
    let length = (out.len() - at) as u32;
    out[at..at + 4].copy_from_slice(&length.to_be_bytes());
}

fn string(out: &mut BytesMut, text: &str) {
    encoded(out, text, Encoding::Utf8);
}

/// Writes a string in the client's encoding.
pub fn encoded(out: &mut BytesMut, text: &str, encoding: Encoding) {
    // A zero byte would end the string early; text of ours holds none, names of users might.
    let end = text.find('\0').unwrap_or(text.len());
    out.put_slice(&encoding.encode_lossy(&text[..end]));
    out.put_u8(0);
}

/// An authentication message from the server to the client.
pub enum Authentication<'a> {
    Ok,
    /// Asks for the password as it is. This is used only for access tokens.
    Cleartext,
    /// Offers the SASL mechanisms from which the client may choose.
    Mechanisms(&'a [&'a str]),
    Challenge(&'a str),
    Final(&'a str),
}

pub fn authentication(out: &mut BytesMut, said: &Authentication<'_>) {
    message(out, b'R', |out| match said {
        Authentication::Ok => out.put_u32(0),
        Authentication::Cleartext => out.put_u32(3),
        Authentication::Mechanisms(names) => {
            out.put_u32(10);
            names.iter().for_each(|name| string(out, name));
            out.put_u8(0);
        }
        Authentication::Challenge(text) => {
            out.put_u32(11);
            out.put_slice(text.as_bytes());
        }
        Authentication::Final(text) => {
            out.put_u32(12);
            out.put_slice(text.as_bytes());
        }
    });
}

pub fn parameter_status(out: &mut BytesMut, name: &str, value: &str, encoding: Encoding) {
    message(out, b'S', |out| {
        string(out, name);
        encoded(out, value, encoding);
    });
}

pub fn backend_key(out: &mut BytesMut, process: u32, secret: &[u8]) {
    message(out, b'K', |out| {
        out.put_u32(process);
        out.put_slice(secret);
    });
}

/// Writes a NegotiateProtocolVersion message, with the newest minor version that the server supports and the options that
/// it does not know.
pub fn negotiate(out: &mut BytesMut, version: u32, options: &[&str]) {
    message(out, b'v', |out| {
        out.put_u32(version);
        out.put_u32(options.len() as u32);
        for option in options {
            string(out, option);
        }
    });
}

pub fn ready(out: &mut BytesMut, status: Status) {
    let letter = match status {
        Status::Idle => b'I',
        Status::InTransaction => b'T',
        Status::Failed => b'E',
    };
    message(out, b'Z', |out| out.put_u8(letter));
}

/// Writes a pgwire message that has no body, only the type byte `kind` and the length.
pub fn empty(out: &mut BytesMut, kind: u8) {
    message(out, kind, |_| {});
}

pub const PARSE_COMPLETE: u8 = b'1';
pub const BIND_COMPLETE: u8 = b'2';
pub const CLOSE_COMPLETE: u8 = b'3';
pub const NO_DATA: u8 = b'n';
pub const PORTAL_SUSPENDED: u8 = b's';
pub const EMPTY_QUERY: u8 = b'I';

pub fn command_complete(out: &mut BytesMut, tag: &str) {
    message(out, b'C', |out| string(out, tag));
}

/// Writes a CommandComplete message whose tag is `word` followed by the row count `rows`, such as `UPDATE 3`.
pub fn rows_complete(out: &mut BytesMut, word: &str, rows: u64) {
    message(out, b'C', |out| {
        out.put_slice(word.as_bytes());
        out.put_u8(b' ');
        decimal(out, rows);
        out.put_u8(0);
    });
}

fn decimal(out: &mut BytesMut, mut number: u64) {
    let mut digits = [0; 20];
    let mut at = digits.len();
    loop {
        at -= 1;
        digits[at] = b'0' + (number % 10) as u8;
        number /= 10;
        if number == 0 {
            break;
        }
    }
    out.put_slice(&digits[at..]);
}

pub fn parameter_description(out: &mut BytesMut, oids: impl ExactSizeIterator<Item = u32>) {
    message(out, b't', |out| {
        out.put_u16(oids.len() as u16);
        for oid in oids {
            out.put_u32(oid);
        }
    });
}

/// Writes a RowDescription message. `formats` has one entry per column, or a single entry for all columns, or is empty for
/// text.
pub fn row_description(
    out: &mut BytesMut,
    columns: &[ResultColumn],
    formats: &[Format],
    encoding: Encoding,
) {
    message(out, b'T', |out| {
        out.put_u16(columns.len() as u16);
        for (i, column) in columns.iter().enumerate() {
            encoded(out, &column.name, encoding);
            out.put_u32(column.source.table);
            out.put_u16(column.source.number);
            let described = column.declared().described();
            out.put_u32(described.oid());
            out.put_i16(described.data_type.typlen());
            out.put_i32(described.type_modifier());
            out.put_u16(format_code(format_of(formats, i)));
        }
    });
}

/// Returns whether column `i` is sent as text or binary. As in a Bind message, `formats` has one entry per column, or a
/// single entry that applies to all. An empty list means that all columns are text.
pub fn format_of(formats: &[Format], i: usize) -> Format {
    match formats {
        [] => Format::Text,
        [one] => *one,
        many => many.get(i).copied().unwrap_or(Format::Text),
    }
}

fn format_code(format: Format) -> u16 {
    match format {
        Format::Text => 0,
        Format::Binary => 1,
    }
}

/// Writes a CopyInResponse message, which asks the client to send the rows of a `COPY`.
pub fn copy_in(out: &mut BytesMut, columns: usize, format: Format) {
    copy(out, b'G', columns, format);
}

/// Writes a CopyOutResponse message, which announces the rows of a `COPY` to the client.
pub fn copy_out(out: &mut BytesMut, columns: usize, format: Format) {
    copy(out, b'H', columns, format);
}

/// Writes a CopyBothResponse message, which begins the stream of a replication slot.
pub fn copy_both(out: &mut BytesMut) {
    copy(out, b'W', 0, Format::Text);
}

fn copy(out: &mut BytesMut, kind: u8, columns: usize, format: Format) {
    let code = format_code(format);
    message(out, kind, |out| {
        out.put_u8(code as u8);
        out.put_u16(columns as u16);
        for _ in 0..columns {
            out.put_u16(code);
        }
    });
}

pub fn copy_data(out: &mut BytesMut, data: &[u8]) {
    message(out, b'd', |out| out.put_slice(data));
}

pub fn copy_done(out: &mut BytesMut) {
    message(out, b'c', |_| {});
}

/// The severity of an error or notice that is sent to the client.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Severity {
    Notice(Level),
    Error,
    /// An error that ends the connection.
    Fatal,
}

impl Severity {
    fn word(self) -> &'static str {
        match self {
            Severity::Notice(level) => level.name(),
            Severity::Error => "ERROR",
            Severity::Fatal => "FATAL",
        }
    }
}

/// Writes an ErrorResponse or a NoticeResponse. `offset` is the number of characters before the statement in the query
/// string; it is added to the failure's position.
pub fn failure(
    out: &mut BytesMut,
    severity: Severity,
    failure: &Failure,
    offset: u32,
    encoding: Encoding,
) {
    let kind = match severity {
        Severity::Notice(_) => b'N',
        Severity::Error | Severity::Fatal => b'E',
    };
    message(out, kind, |out| {
        let mut field = |code: u8, text: &str| {
            out.put_u8(code);
            encoded(out, text, encoding);
        };
        field(b'S', severity.word());
        field(b'V', severity.word());
        field(b'C', failure.sqlstate());
        field(b'M', failure.message());
        if let Some(detail) = failure.detail() {
            field(b'D', detail);
        }
        if let Some(hint) = failure.hint() {
            field(b'H', hint);
        }
        if let Some(position) = failure.position() {
            field(b'P', &(position + offset).to_string());
        }
        // Drivers prepare a statement again when they see the name of this function of PostgreSQL.
        if failure.message() == nodedb_query::plans::SHAPE_CHANGED {
            field(b'R', "RevalidateCachedQuery");
        }
        let object = failure.object();
        for (code, name) in [
            (b'W', failure.context()),
            (b's', failure.schema_name()),
            (b't', failure.table_name()),
            (b'c', object.column.as_deref()),
            (b'd', failure.type_name()),
            (b'n', object.constraint.as_deref()),
        ] {
            if let Some(name) = name {
                field(code, name);
            }
        }
        out.put_u8(0);
    });
}
