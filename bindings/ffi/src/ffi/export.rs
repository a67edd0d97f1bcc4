//! Exports a result through Arrow's C stream interface. Buffers are shared, not copied.
//!
//! The `ffi` feature of the `arrow` crate does the same. It is not used because a feature of `arrow-schema` changes the
//! build of DataFusion and of every crate above it (see decision 0049).
//!
//! Each structure owns what it points to through `private_data`. A consumer may move a child out and mark the original
//! as released. Dropping a structure releases it, unless it is marked so.

use std::ffi::{CString, c_char, c_int, c_void};
use std::ptr::{null, null_mut};
use std::sync::Arc;

use arrow::array::{Array, ArrayData};
use arrow::buffer::{BooleanBuffer, Buffer};
use arrow::datatypes::{DataType, Field, Fields, IntervalUnit, TimeUnit};
use nodedb_types::{Failure, Result};

use super::arguments::{Out, guarded};
use super::types::{ArrowArray, ArrowArrayStream, ArrowSchema};
use crate::process::check_not_forked;
use crate::reader::{Reader, c_string};

const NULLABLE: i64 = 2;

/// Child structures, and the array of pointers to them.
struct Children<T> {
    _owned: Vec<T>,
    pointers: Vec<*mut T>,
}

impl<T> Children<T> {
    fn new(mut owned: Vec<T>) -> Children<T> {
        let first = owned.as_mut_ptr();
        Children {
            pointers: (0..owned.len()).map(|at| first.wrapping_add(at)).collect(),
            _owned: owned,
        }
    }
}

struct SchemaParts {
    format: CString,
    name: CString,
    metadata: Vec<u8>,
    children: Children<ArrowSchema>,
}

struct ArrayParts {
    _data: ArrayData,
    _validity: Option<Buffer>,
    buffers: Vec<*const c_void>,
    children: Children<ArrowArray>,
}

struct StreamParts {
    reader: Arc<Reader>,
    fields: Fields,
    /// A stream that has failed stays so.
    error: Option<CString>,
}

/// The format string of a type, and its children.
fn format(of: &DataType) -> Result<(String, Vec<&Field>)> {
    let plain = match of {
        DataType::Boolean => "b",
        DataType::Int16 => "s",
        DataType::Int32 => "i",
        DataType::Int64 => "l",
        DataType::Float32 => "f",
        DataType::Float64 => "g",
        DataType::Utf8 => "u",
        DataType::Binary => "z",
        DataType::Date32 => "tdD",
        DataType::Interval(IntervalUnit::MonthDayNano) => "tin",
        DataType::FixedSizeBinary(bytes) => &format!("w:{bytes}"),
        DataType::Decimal128(precision, scale) => &format!("d:{precision},{scale}"),
        DataType::Timestamp(TimeUnit::Microsecond, zone) => {
            &format!("tsu:{}", zone.as_deref().unwrap_or_default())
        }
        DataType::List(item) => return Ok(("+l".into(), vec![item])),
        DataType::FixedSizeList(item, length) => return Ok((format!("+w:{length}"), vec![item])),
        DataType::Struct(fields) => {
            return Ok(("+s".into(), fields.iter().map(|f| &**f).collect()));
        }
        other => return Err(Failure::internal(format!("{other} cannot be exported"))),
    };
    Ok((plain.to_owned(), Vec::new()))
}

fn schema(field: &Field) -> Result<ArrowSchema> {
    let (format, children) = format(field.data_type())?;
    let children = children.into_iter().map(schema).collect::<Result<_>>()?;
    let mut metadata = (field.metadata().len() as i32).to_ne_bytes().to_vec();
    for text in field
        .metadata()
        .iter()
        .flat_map(|(key, value)| [key, value])
    {
        metadata.extend((text.len() as i32).to_ne_bytes());
        metadata.extend(text.as_bytes());
    }
    let parts = Box::leak(Box::new(SchemaParts {
        format: c_string(format),
        name: c_string(field.name()),
        metadata,
        children: Children::new(children),
    }));
    Ok(ArrowSchema {
        format: parts.format.as_ptr(),
        name: parts.name.as_ptr(),
        metadata: if field.metadata().is_empty() {
            null()
        } else {
            parts.metadata.as_ptr().cast()
        },
        flags: if field.is_nullable() { NULLABLE } else { 0 },
        n_children: parts.children.pointers.len() as i64,
        children: parts.children.pointers.as_mut_ptr(),
        dictionary: null_mut(),
        release: Some(release_schema),
        private_data: std::ptr::from_mut(parts).cast(),
    })
}

fn array(data: &ArrayData) -> ArrowArray {
    let offset = data.offset();
    // The interface has one offset for all buffers.
    let validity = data.nulls().map(|nulls| {
        if nulls.offset() == offset {
            nulls.buffer().clone()
        } else {
            let is_valid = |at| at >= offset && nulls.is_valid(at - offset);
            BooleanBuffer::collect_bool(offset + nulls.len(), is_valid).into_inner()
        }
    });
    let first = validity.as_ref().map_or(null(), Buffer::as_ptr);
    let buffers = [first]
        .into_iter()
        .chain(data.buffers().iter().map(Buffer::as_ptr));
    let parts = Box::leak(Box::new(ArrayParts {
        buffers: buffers.map(<*const u8>::cast).collect(),
        children: Children::new(data.child_data().iter().map(array).collect()),
        _data: data.clone(),
        _validity: validity,
    }));
    ArrowArray {
        length: data.len() as i64,
        null_count: data.null_count() as i64,
        offset: offset as i64,
        n_buffers: parts.buffers.len() as i64,
        n_children: parts.children.pointers.len() as i64,
        buffers: parts.buffers.as_mut_ptr(),
        children: parts.children.pointers.as_mut_ptr(),
        dictionary: null_mut(),
        release: Some(release_array),
        private_data: std::ptr::from_mut(parts).cast(),
    }
}

/// Marks the end of a stream.
const RELEASED: ArrowArray = ArrowArray {
    length: 0,
    null_count: 0,
    offset: 0,
    n_buffers: 0,
    n_children: 0,
    buffers: null_mut(),
    children: null_mut(),
    dictionary: null_mut(),
    release: None,
    private_data: null_mut(),
};

extern "C" fn release_schema(schema: &mut ArrowSchema) {
    if schema.release.take().is_some() {
        // SAFETY: `schema` has leaked this box, and it was not released before.
        drop(unsafe { Box::from_raw(schema.private_data.cast::<SchemaParts>()) });
    }
}

extern "C" fn release_array(array: &mut ArrowArray) {
    if array.release.take().is_some() {
        // SAFETY: `array` has leaked this box, and it was not released before.
        drop(unsafe { Box::from_raw(array.private_data.cast::<ArrayParts>()) });
    }
}

impl Drop for ArrowSchema {
    fn drop(&mut self) {
        release_schema(self);
    }
}

impl Drop for ArrowArray {
    fn drop(&mut self) {
        release_array(self);
    }
}

/// Exports a result as an Arrow C stream, after waiting for its columns. The stream keeps the reader alive.
pub fn stream(reader: Arc<Reader>) -> Result<ArrowArrayStream> {
    let parts = StreamParts {
        fields: reader.fields()?,
        reader,
        error: None,
    };
    Ok(ArrowArrayStream {
        get_schema: Some(get_schema),
        get_next: Some(get_next),
        get_last_error: Some(get_last_error),
        release: Some(release_stream),
        private_data: Box::into_raw(Box::new(parts)).cast(),
    })
}

/// `None` if the stream was released.
fn parts(stream: &mut ArrowArrayStream) -> Option<&mut StreamParts> {
    stream.release?;
    // SAFETY: `stream` has made this box, and it is not released. The interface allows one call at a time.
    unsafe { stream.private_data.cast::<StreamParts>().as_mut() }
}

/// Returns 0 or an `errno`, as the interface wants it.
fn step<T>(
    stream: &mut ArrowArrayStream,
    out: &Out<T>,
    work: impl FnOnce(&StreamParts) -> Result<T>,
) -> c_int {
    let Some(parts) = parts(stream).filter(|_| out.is_wanted()) else {
        return libc::EINVAL;
    };
    if parts.error.is_none() {
        match guarded(|| work(parts)) {
            Ok(value) => out.set(value),
            Err(failure) => parts.error = Some(c_string(failure.to_string())),
        }
    }
    parts.error.as_ref().map_or(0, |_| libc::EIO)
}

extern "C" fn get_schema(stream: &mut ArrowArrayStream, out: Out<ArrowSchema>) -> c_int {
    step(stream, &out, |parts| {
        schema(&Field::new_struct("", parts.fields.clone(), false))
    })
}

extern "C" fn get_next(stream: &mut ArrowArrayStream, out: Out<ArrowArray>) -> c_int {
    step(stream, &out, |parts| {
        let rows = parts.reader.next_arrow(&parts.fields)?;
        Ok(rows.map_or(RELEASED, |rows| array(&rows.into_data())))
    })
}

extern "C" fn get_last_error(stream: &mut ArrowArrayStream) -> *const c_char {
    let error = parts(stream).and_then(|parts| parts.error.as_ref());
    error.map_or(null(), |error| error.as_ptr())
}

extern "C" fn release_stream(stream: &mut ArrowArrayStream) {
    if stream.release.take().is_some() && check_not_forked().is_ok() {
        // SAFETY: `stream` has made this box, and it was not released before.
        let parts = unsafe { Box::from_raw(stream.private_data.cast::<StreamParts>()) };
        // Errors are ignored, because they cannot be returned to the caller.
        let _ = guarded(|| {
            drop(parts);
            Ok(())
        });
    }
}
