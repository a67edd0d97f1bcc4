//! `COPY … FROM 'file.parquet'`. Another thread turns the rows into the text format, and they take the path of
//! `COPY … FROM STDIN`. So a column that was written as text, such as a uuid or an array, is read back as its type.

use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_expr::catalog::{ResultColumn, VirtualTable};
use nodedb_sql::statement::copy::{CopyFrom, CopyValue};
use nodedb_transaction::execute::compute::offload;
use nodedb_types::arrow_map::value_at;
use nodedb_types::{DataType, Failure, Result, SqlState, Value, budget, text};

use super::CopyIn;
use crate::session::execution::Execution;
use crate::session::{Deadline, Session};

/// Bytes of rows that are decoded before other sessions have their turn.
const FED_BYTES: usize = 64 << 10;

pub(in crate::session) async fn copy_from_file(
    session: &mut Session,
    copy: &CopyFrom,
    text: &Arc<str>,
    deadline: &Deadline,
) -> Result<Execution> {
    // Listeners that can receive rows begin `FROM STDIN` themselves.
    let path = copy
        .file
        .clone()
        .ok_or_else(|| Failure::unsupported("COPY over this protocol"))?;
    if !session.who().is_superuser {
        let message = "must be superuser to COPY from a file";
        return Err(Failure::new(SqlState::InsufficientPrivilege, message)
            .with_hint("psql's \\copy command reads files of the client."));
    }
    let option = |name: &str, value: &str| (name.to_owned(), CopyValue::Text(value.to_owned()));
    if !path.to_lowercase().ends_with(".parquet")
        || copy
            .options
            .iter()
            .any(|own| *own != option("format", "parquet"))
    {
        return Err(Failure::unsupported(
            "COPY from a server file that is not .parquet, or with options",
        )
        .with_hint("Use psql's \\copy command, or INSERT … SELECT * FROM 'file.csv'."));
    }
    let files = session.worker.node.files.get().cloned();
    let files = files.ok_or_else(|| Failure::unsupported("COPY from a file on this server"))?;
    let table = offload(&session.worker, deadline, move || files.exact_table(&path)).await?;
    let as_text = CopyFrom {
        options: vec![option("encoding", "utf8")],
        ..copy.clone()
    };
    let none = |_: &[u8], _: &DataType, _| Err(Failure::internal("the rows are text"));
    let mut rows = session.begin_copy(&as_text, text, none)?;
    match feed(&mut rows, &*table, deadline).await {
        Ok(()) => rows.finish_in(session).await,
        Err(failure) => Err(rows.give_up(failure).await),
    }
}

async fn feed(rows: &mut CopyIn, table: &dyn VirtualTable, deadline: &Deadline) -> Result<()> {
    let columns = table.columns();
    let (found, wanted) = (columns.len(), rows.columns());
    if found != wanted {
        let message = format!("the file has {found} columns, but COPY expects {wanted}");
        return Err(Failure::new(SqlState::BadCopyFormat, message)
            .with_hint("List the table's columns in the order of the file."));
    }
    let pieces = table.pieces(&Vec::from_iter(0..found));
    let pieces = pieces.ok_or_else(|| Failure::internal("a file is read piece by piece"))?;
    let mut pieces = pieces.map(move |batch| lines(&batch?, &columns));
    loop {
        let read = move || Ok((pieces.next().transpose()?, pieces));
        let (lines, rest) = offload(&rows.context.worker, deadline, read).await?;
        let Some(lines) = lines else { return Ok(()) };
        for part in lines.chunks(FED_BYTES) {
            rows.feed(part).await?;
            tokio::task::yield_now().await;
        }
        pieces = rest;
    }
}

/// Writes rows in the text format of `COPY`.
fn lines(batch: &RecordBatch, columns: &[ResultColumn]) -> Result<Vec<u8>> {
    let (mut lines, mut field) = (Vec::new(), String::new());
    for row in budget::ticking(0..batch.num_rows()) {
        for (at, column) in columns.iter().enumerate() {
            lines.extend((at > 0).then_some(b'\t'));
            field.clear();
            match value_at(batch.column(at), row, &column.data_type)? {
                Value::Null => lines.extend(b"\\N"),
                value => text::format(&value, &mut field),
            }
            for byte in field.bytes() {
                match byte {
                    b'\\' => lines.extend(b"\\\\"),
                    b'\t' => lines.extend(b"\\t"),
                    b'\n' => lines.extend(b"\\n"),
                    b'\r' => lines.extend(b"\\r"),
                    plain => lines.push(plain),
                }
            }
        }
        lines.push(b'\n');
    }
    Ok(lines)
}
