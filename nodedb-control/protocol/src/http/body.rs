//! Encodes the body of a reply: one JSON document, one line per row (NDJSON), or a [`table`](super::table) in CSV or Arrow.
//!
//! int8 is a number, numeric a string, bytea `\x…`, a vector an array, and jsonb is embedded. Other types that JSON lacks
//! are sent as text. NDJSON is streamed; an error or a shutdown ends it with an `error` line. A JSON document is buffered,
//! within the statement's memory limit, so that the HTTP status can report an error.

use std::sync::Arc;

use arrow::array::{Array, AsArray, RecordBatch};
use arrow::datatypes::{DataType as Arrow, Int16Type, Int32Type, Int64Type};
use axum::body::Bytes;
use axum::http::{HeaderMap, StatusCode, header};
use futures::channel::oneshot;
use nodedb_control::session::execution::Execution;
use nodedb_control::session::notices::Notices;
use nodedb_expr::catalog::ResultColumn;
use nodedb_expr::size::encoded;
use nodedb_services::json_value;
use nodedb_types::datatype::table::identifier::OID;
use nodedb_types::text::Style;
use nodedb_types::{DataType, Failure, Result, SqlState, arrow_map, budget};
use serde_json::{Value as Json, json};
use tokio::sync::mpsc;

use super::table::{ROWS_AT_A_TIME, TableWriter};
use crate::buffers::{Buffers, Counted};

/// Largest JSON document, bytes; NDJSON has no limit.
const DOCUMENT_BYTES_MAX: usize = 256 << 20;

/// Bytes of a piece.
const PIECE_BYTES: usize = 32 << 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    Json,
    Lines,
    Csv,
    Arrow,
}

impl Shape {
    /// Chooses the reply format that the `Accept` headers prefer; the first one wins a tie. Returns `None` if the client
    /// accepts no supported format.
    pub fn of(headers: &HeaderMap) -> Option<Shape> {
        let mut best: Option<(f32, Shape)> = None;
        let mut is_open = true;
        for accept in headers.get_all(header::ACCEPT) {
            is_open = false;
            for kind in accept.to_str().ok()?.split(',') {
                let mut parts = kind.split(';').map(str::trim);
                let name = parts.next().unwrap_or_default().to_ascii_lowercase();
                let weight = parts.find_map(|p| p.strip_prefix("q=")?.parse().ok());
                let weight: f32 = weight.unwrap_or(1.0);
                let shape = match name.as_str() {
                    "" | "*/*" | "application/*" | "application/json" => Shape::Json,
                    "application/x-ndjson"
                    | "application/ndjson"
                    | "application/jsonlines"
                    | "application/x-jsonlines" => Shape::Lines,
                    "text/csv" => Shape::Csv,
                    "application/vnd.apache.arrow.stream" => Shape::Arrow,
                    _ => continue,
                };
                if weight > best.map_or(0.0, |(weight, _)| weight) {
                    best = Some((weight, shape));
                }
            }
        }
        if is_open {
            Some(Shape::Json)
        } else {
            best.map(|(_, shape)| shape)
        }
    }

    pub fn content_type(self) -> &'static str {
        match self {
            Shape::Json => "application/json",
            Shape::Lines => "application/x-ndjson",
            Shape::Csv => "text/csv; charset=utf-8; header=present",
            Shape::Arrow => "application/vnd.apache.arrow.stream",
        }
    }

    /// Whether the format is CSV or Arrow, which hold only the rows of one statement.
    pub fn is_table(self) -> bool {
        matches!(self, Shape::Csv | Shape::Arrow)
    }
}

pub fn columns_json(columns: &[ResultColumn]) -> Json {
    columns
        .iter()
        .map(|c| json!({"name": c.name, "type": c.data_type.name()}))
        .collect()
}

/// The body of an HTTP reply under construction: the unsent text, and the channel to the client.
pub struct Body {
    pub shape: Shape,
    pub text: String,
    /// The number of result rows that have been written to this HTTP reply so far.
    pub rows: u64,
    /// The maximum size of a buffered JSON reply, in bytes.
    pub most: usize,
    /// Whether the reply is stored, so that a repeated request with the same `Idempotency-Key` gets it again.
    pub is_kept: bool,
    pub int8_as_string: bool,
    /// The memory of `text`.
    counted: Counted,
    pieces: mpsc::Sender<Bytes>,
    /// Told that the reply begins, or why it does not.
    begun: Option<oneshot::Sender<Begun>>,
}

/// The error of a failed HTTP request. If the request had several statements, it also says which one failed, counting
/// from 1.
#[derive(Debug)]
pub struct Refusal {
    pub failure: Failure,
    pub statement: Option<usize>,
    /// The HTTP status of the reply. If `None`, the status is derived from the failure.
    pub status: Option<StatusCode>,
    /// The notices that were raised before the failure.
    notices: Option<Box<Json>>,
}

impl From<Failure> for Refusal {
    fn from(failure: Failure) -> Refusal {
        Refusal {
            failure,
            statement: None,
            status: None,
            notices: None,
        }
    }
}

impl Refusal {
    #[must_use]
    pub fn in_statement(mut self, statement: Option<usize>) -> Refusal {
        self.statement = statement;
        self
    }

    #[must_use]
    pub fn after(mut self, notices: &Notices) -> Refusal {
        self.notices = notices_json(notices).map(Box::new);
        self
    }

    pub fn json(&self) -> Json {
        let mut json = failure_json(&self.failure);
        if let Some(statement) = self.statement {
            json["statement"] = statement.into();
        }
        if let Some(notices) = &self.notices {
            json["notices"] = Json::clone(notices);
        }
        json
    }
}

/// Tells the HTTP handler whether a request has started successfully on its worker. `Ok` means that the reply body
/// follows. `Err` says why the request failed.
pub type Begun = std::result::Result<(), Refusal>;

impl Body {
    pub fn new(
        shape: Shape,
        begun: oneshot::Sender<Begun>,
        pieces: mpsc::Sender<Bytes>,
        buffers: &Arc<Buffers>,
    ) -> Body {
        Body {
            shape,
            text: String::new(),
            rows: 0,
            most: DOCUMENT_BYTES_MAX,
            is_kept: false,
            int8_as_string: false,
            counted: Counted::new(buffers),
            pieces,
            begun: Some(begun),
        }
    }

    /// Writes the result of a statement as JSON or NDJSON. A JSON document is buffered until it is complete.
    pub async fn result(&mut self, execution: &mut Execution, notices: &Notices) -> Result<()> {
        // The earlier results of a list can be large without any row.
        self.counted.resize(self.text.len())?;
        match self.shape {
            Shape::Json if self.text.len() > self.most => return Err(too_long(self.most)),
            Shape::Lines if self.text.len() >= PIECE_BYTES => self.flush().await,
            _ => {}
        }
        let columns = execution.columns.clone().unwrap_or_else(|| [].into());
        let names = columns_json(&columns);
        match self.shape {
            Shape::Json => {
                let rows = format!("{{\"columns\":{names},\"rows\":[");
                self.text.push_str(&rows);
            }
            _ => {
                self.begin();
                self.line(&json!({ "columns": names }));
            }
        }
        let mut rows = 0;
        while let Some(batch) = execution.next().await? {
            for row in 0..batch.num_rows() {
                let at = self.text.len();
                if rows > 0 && self.shape == Shape::Json {
                    self.text.push(',');
                }
                let written =
                    put_row(execution, &batch, row, self.int8_as_string, &mut self.text).await;
                if let Err(failure) = written.and_then(|()| self.counted.resize(self.text.len())) {
                    self.text.truncate(at);
                    return Err(failure);
                }
                rows += 1;
                self.rows += 1;
                if self.shape == Shape::Lines {
                    self.text.push('\n');
                    if self.text.len() >= PIECE_BYTES {
                        self.flush().await;
                    }
                }
            }
            if self.shape == Shape::Json && self.text.len() > self.most {
                return Err(too_long(self.most));
            }
        }
        let command = execution.tag.text(rows);
        let mut end = format!("\"command\":{}", json!(command));
        if let Some(notices) = notices_json(notices) {
            end.push_str(&format!(",\"notices\":{notices}"));
        }
        self.text.push_str(&match self.shape {
            Shape::Json => format!("],{end}}}"),
            _ => format!("{{\"end\":{{{end}}}}}\n"),
        });
        Ok(())
    }

    /// Writes the result of a statement as CSV or Arrow. The reply begins only when the first chunk is full, so an early
    /// failure still sets the HTTP status.
    pub async fn table(&mut self, execution: &mut Execution, style: &Style) -> Result<()> {
        let columns = execution.columns.clone().unwrap_or_default();
        let mut writer = match self.shape {
            Shape::Arrow => TableWriter::arrow(columns)?,
            _ => TableWriter::csv(columns, style),
        };
        while let Some(batch) = execution.next().await? {
            for rows in encoded::parts(&batch, ROWS_AT_A_TIME) {
                budget::scope(|| writer.write(&rows))?;
                self.rows += rows.num_rows() as u64;
                if writer.written().len() >= PIECE_BYTES {
                    self.send(std::mem::take(writer.written())).await?;
                }
            }
        }
        writer.finish()?;
        self.send(std::mem::take(writer.written())).await
    }

    async fn send(&mut self, piece: Vec<u8>) -> Result<()> {
        self.counted.resize(piece.len())?;
        self.begin();
        if !piece.is_empty() {
            // The task that runs the statement notices when the client has disconnected.
            let _ = self.pieces.send(self.counted.attach(piece)).await;
        }
        Ok(())
    }

    pub fn line(&mut self, json: &Json) {
        self.text.push_str(&format!("{json}\n"));
    }

    fn begin(&mut self) {
        if let Some(begun) = self.begun.take() {
            // The client may be gone.
            let _ = begun.send(Ok(()));
        }
    }

    /// Sends what there is. Nothing is lost when this is dropped before its end.
    async fn flush(&mut self) {
        // The task that runs the statement notices when the client has disconnected.
        if let Ok(room) = self.pieces.reserve().await {
            let text = std::mem::take(&mut self.text);
            room.send(self.counted.attach(text.into_bytes()));
        }
    }

    /// Returns a future that completes when the client has disconnected.
    pub fn closed(&self) -> impl Future<Output = ()> + 'static {
        let pieces = self.pieces.clone();
        async move { pieces.closed().await }
    }

    /// Finishes the HTTP reply. If `ended` is an error and nothing has been sent yet, the error sets the HTTP status. If
    /// sending has begun, an NDJSON reply gets a last `error` line, and a CSV or Arrow reply is cut off. A complete CSV or
    /// Arrow reply ends with an empty chunk.
    pub async fn end(mut self, ended: std::result::Result<(), Refusal>) {
        if let Err(refusal) = ended {
            if let Some(begun) = self.begun.take() {
                let _ = begun.send(Err(refusal));
                return;
            }
            if self.shape.is_table() {
                return;
            }
            self.line(&json!({"error": refusal.json()}));
        }
        // A reply that has not begun is completed first. Then the listener wakes once, and sends it in one write.
        let begun = self.begun.take();
        self.flush().await;
        drop(self);
        if let Some(begun) = begun {
            let _ = begun.send(Ok(()));
        }
    }
}

pub fn too_long(most: usize) -> Failure {
    let hint = match most {
        DOCUMENT_BYTES_MAX => "Accept application/x-ndjson, which is streamed row by row.",
        _ => "The reply to a request with an Idempotency-Key is stored. Return fewer rows.",
    };
    let message = format!("the reply is longer than {most} bytes");
    Failure::new(SqlState::ProgramLimitExceeded, message).with_hint(hint)
}

/// Appends a row of `batch`, which is the last result of [`Execution::next`], as a JSON array. After an error `out` may have a
/// part of it.
pub async fn put_row(
    execution: &Execution,
    batch: &RecordBatch,
    row: usize,
    int8_as_string: bool,
    out: &mut String,
) -> Result<()> {
    if !execution.is_slow() {
        let columns = execution.columns.as_deref().unwrap_or_default();
        return execution.encode(|| cells_json(batch, row, columns, int8_as_string, out));
    }
    let (batch, columns) = (batch.clone(), execution.columns.clone().unwrap_or_default());
    let text = execution.encode_aside(move || {
        let mut text = String::new();
        cells_json(&batch, row, &columns, int8_as_string, &mut text)?;
        Ok(text)
    });
    out.push_str(&text.await?);
    Ok(())
}

pub fn row_json(
    batch: &RecordBatch,
    row: usize,
    columns: &[ResultColumn],
    out: &mut String,
) -> Result<()> {
    cells_json(batch, row, columns, false, out)
}

fn cells_json(
    batch: &RecordBatch,
    row: usize,
    columns: &[ResultColumn],
    int8_as_string: bool,
    out: &mut String,
) -> Result<()> {
    out.push('[');
    for (i, column) in columns.iter().enumerate() {
        if i > 0 {
            out.push(',');
        }
        let at = out.len();
        cell_json(batch.column(i).as_ref(), row, &column.data_type, out)?;
        if int8_as_string && column.data_type == DataType::Int8 && &out[at..] != "null" {
            out.insert(at, '"');
            out.push('"');
        }
    }
    out.push(']');
    Ok(())
}

fn cell_json(array: &dyn Array, row: usize, data_type: &DataType, out: &mut String) -> Result<()> {
    if array.is_null(row) || matches!(array.data_type(), Arrow::Null) {
        out.push_str("null");
        return Ok(());
    }
    let integer = match array.data_type() {
        _ if matches!(data_type, DataType::Logical(_)) && *data_type != OID => None,
        Arrow::Int16 => Some(i64::from(array.as_primitive::<Int16Type>().value(row))),
        Arrow::Int32 => Some(i64::from(array.as_primitive::<Int32Type>().value(row))),
        Arrow::Int64 => Some(array.as_primitive::<Int64Type>().value(row)),
        _ => None,
    };
    match integer {
        Some(n) => out.push_str(&n.to_string()),
        None => json_value::write(&arrow_map::value_at(array, row, data_type)?, out),
    }
    Ok(())
}

/// Takes the notices that wait. `None` if there are none.
fn notices_json(notices: &Notices) -> Option<Json> {
    let all = notices.take().into_iter().map(|notice| {
        let mut json = failure_json(&notice.report);
        json["level"] = notice.level.name().into();
        json
    });
    (all.len() > 0).then(|| all.collect())
}

/// Converts a failure to the JSON object that HTTP problem documents and NDJSON `error` lines carry.
pub fn failure_json(failure: &Failure) -> Json {
    /// A text can quote a value of any size, and an unread error reply is not charged.
    const TEXT_BYTES_MAX: usize = 16 << 10;
    let cut = |text: &str| Json::from(&text[..text.floor_char_boundary(TEXT_BYTES_MAX)]);
    let mut json = json!({
        "code": failure.sqlstate(),
        "message": cut(failure.message()),
    });
    let optional = [
        ("detail", failure.detail().map(cut)),
        ("hint", failure.hint().map(cut)),
        ("position", failure.position().map(Json::from)),
        ("table", failure.table_name().map(Json::from)),
        ("context", failure.context().map(cut)),
        ("column", failure.object().column.clone().map(Json::from)),
        (
            "constraint",
            failure.object().constraint.clone().map(Json::from),
        ),
    ];
    for (name, value) in optional {
        if let Some(value) = value {
            json[name] = value;
        }
    }
    json
}

#[cfg(test)]
mod tests {
    use nodedb_types::Value;

    use super::*;

    #[test]
    fn the_best_accepted_shape_is_taken() {
        let of = |accept: &[&str]| {
            let mut headers = HeaderMap::new();
            for kinds in accept {
                headers.append(header::ACCEPT, kinds.parse().expect("a header"));
            }
            Shape::of(&headers)
        };
        assert_eq!(of(&[]), Some(Shape::Json));
        assert_eq!(of(&["text/html, */*;q=0.8"]), Some(Shape::Json));
        assert_eq!(of(&["application/x-ndjson"]), Some(Shape::Lines));
        let lines = ["application/json;q=0.5, application/x-ndjson"];
        assert_eq!(of(&lines), Some(Shape::Lines));
        assert_eq!(of(&["text/xml", "application/json"]), Some(Shape::Json));
        assert_eq!(of(&["text/xml"]), None);
        assert_eq!(of(&["text/csv", "application/json"]), Some(Shape::Csv));
        assert_eq!(of(&["application/json;q=0"]), None);
    }

    #[test]
    fn values_take_their_json_forms() {
        let shown = |value: Value| {
            let mut out = String::new();
            json_value::write(&value, &mut out);
            serde_json::from_str::<Json>(&out).unwrap_or_else(|e| panic!("{out}: {e}"))
        };
        assert_eq!(shown(Value::Int8(i64::MAX)), json!(i64::MAX));
        assert_eq!(
            shown(Value::Numeric(
                nodedb_types::numeric::Numeric::parse("1.50").expect("fits")
            )),
            json!("1.50")
        );
        assert_eq!(shown(Value::Bytea(vec![1, 255])), json!("\\x01ff"));
        assert_eq!(shown(Value::Vector(vec![1.5, -2.5])), json!([1.5, -2.5]));
        assert_eq!(shown(Value::Float8(f64::NAN)), json!("NaN"));
        assert_eq!(shown(Value::Float8(1e300)), json!(1e300));
        assert_eq!(shown(Value::Text("a\"b\n".into())), json!("a\"b\n"));
        assert_eq!(
            shown(Value::Jsonb("{\"a\": [1]}".into())),
            json!({"a": [1]})
        );
    }
}
