//! The decoder of `COPY`'s binary format. It is tested here so that `nodedb-control` is not compiled a second time.

use nodedb_control::session::copy::binary::{END, HEADER, ReadBinary, Tuples, read};
use nodedb_types::text::encoding::Encoding;
use nodedb_types::{DataType, Result, Value};

/// The rows of data that come in pieces of so many bytes.
fn rows(data: &[u8], piece: usize) -> Result<Vec<Vec<Value>>> {
    let types = [DataType::Int4, DataType::Text(None)];
    let (mut tuples, mut all) = (Tuples::default(), Vec::new());
    let value: ReadBinary = |bytes, data_type, _| match data_type {
        DataType::Int4 => Ok(Value::Int4(i32::from(bytes[3]))),
        _ => Ok(Value::Text(String::from_utf8_lossy(bytes).into_owned())),
    };
    let mut take = |row: &[u8]| {
        let mut values = Vec::new();
        read(row, types.into_iter(), (value, Encoding::Utf8), &mut values)?;
        all.push(values);
        Ok::<_, nodedb_types::Failure>(())
    };
    for piece in data.chunks(piece) {
        tuples.add(piece);
        while let Some(row) = tuples.next(false)? {
            take(row)?;
        }
    }
    while let Some(row) = tuples.next(true)? {
        take(row)?;
    }
    assert_eq!(tuples.line() as usize, all.len());
    Ok(all)
}

#[test]
fn rows_in_pieces_of_any_size() {
    let mut data = HEADER.to_vec();
    data.extend(b"\0\x02\0\0\0\x04\0\0\0\x07\0\0\0\x02ab");
    data.extend(b"\0\x02\xff\xff\xff\xff\0\0\0\0");
    let expected = [
        vec![Value::Int4(7), Value::Text("ab".into())],
        vec![Value::Null, Value::Text(String::new())],
    ];
    for end in [&END[..], &[]] {
        let data = [&data[..], end].concat();
        for piece in 1..=data.len() {
            assert_eq!(rows(&data, piece).unwrap(), expected, "pieces of {piece}");
        }
    }
    for (data, message) in [
        (&b"PGCOPX"[..], "COPY file signature not recognized"),
        (&data[..HEADER.len() + 5], "unexpected EOF in COPY data"),
        (
            &[&data[..], &END, b"x"].concat()[..],
            "received copy data after EOF marker",
        ),
        (
            &[&HEADER[..], b"\0\x01\0\0\0\0"].concat()[..],
            "row field count is 1, expected 2",
        ),
    ] {
        for piece in 1..=data.len() {
            assert_eq!(rows(data, piece).unwrap_err().message(), message);
        }
    }
}
