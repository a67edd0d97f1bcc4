//! Tests of the text and binary forms of values.

use super::*;

fn binary(value: &Value) -> BytesMut {
    let mut out = BytesMut::new();
    encode_value(&mut out, value);
    out
}

#[test]
fn numerics_are_grouped_as_postgresql_groups_them() {
    let bytes = |text: &str| {
        let value = Numeric::parse(text).expect("a number");
        let words = binary(&Value::Numeric(value));
        words
            .chunks(2)
            .map(|w| u16::from_be_bytes([w[0], w[1]]))
            .collect::<Vec<_>>()
    };
    assert_eq!(bytes("0"), [0, 0, 0, 0]);
    assert_eq!(bytes("1"), [1, 0, 0, 0, 1]);
    assert_eq!(bytes("12345.678"), [3, 1, 0, 3, 1, 2345, 6780]);
    assert_eq!(bytes("-0.00012"), [2, u16::MAX, 0x4000, 5, 1, 2000]);
    assert_eq!(bytes("100000000"), [1, 2, 0, 0, 1]);
    for text in [
        "0.00",
        "1.10",
        "-99999999999999999999999999999999999999",
        "0.1234567",
        "7000",
    ] {
        let value = Value::Numeric(Numeric::parse(text).expect("a number"));
        let back = decode_binary(&binary(&value), &DataType::Numeric(None)).expect("decodes");
        let mut shown = String::new();
        nodedb_types::text::format(&back, &mut shown);
        assert_eq!(shown, text);
    }
}

#[test]
fn every_type_comes_back_from_its_binary_form() {
    let values = [
        (DataType::Bool, Value::Bool(true)),
        (DataType::Int2, Value::Int2(-2)),
        (DataType::Int4, Value::Int4(i32::MIN)),
        (DataType::Int8, Value::Int8(i64::MAX)),
        (DataType::Float4, Value::Float4(1.5)),
        (DataType::Float8, Value::Float8(-0.25)),
        (DataType::Text(None), Value::Text("é".into())),
        (DataType::Bytea, Value::Bytea(vec![0, 255])),
        (DataType::Uuid, Value::Uuid([7; 16])),
        (DataType::Date, Value::Date(0)),
        (DataType::Timestamp, Value::Timestamp(-1)),
        (DataType::TimestampTz, Value::TimestampTz(1)),
        (
            DataType::Interval,
            Value::Interval(Interval {
                months: 1,
                days: -2,
                micros: 3,
            }),
        ),
        (DataType::Jsonb, Value::Jsonb("{\"a\": 1}".into())),
        (DataType::Vector(Some(2)), Value::Vector(vec![1.0, -2.0])),
    ];
    for (data_type, value) in values {
        let bytes = binary(&value);
        assert_eq!(decode_binary(&bytes, &data_type).expect("decodes"), value);
        // A byte more or less is no value, except where any bytes are.
        if !matches!(
            data_type,
            DataType::Text(_) | DataType::Bytea | DataType::Jsonb
        ) {
            let short = &bytes[..bytes.len() - 1];
            let failure = decode_binary(short, &data_type).expect_err("too short");
            assert_eq!(failure.code(), SqlState::InvalidBinaryRepresentation);
        }
    }
    let day = decode_binary(&0i32.to_be_bytes(), &DataType::Date).expect("a date");
    assert_eq!(day, Value::Date(EPOCH_DAYS));
}

#[test]
fn bad_parameters_are_refused() {
    let code = |bytes: &[u8], t: DataType| decode_binary(bytes, &t).expect_err("refused").code();
    assert_eq!(
        code(b"\xff", DataType::Text(None)),
        SqlState::CharacterNotInRepertoire
    );
    assert_eq!(
        code(b"\0", DataType::Text(None)),
        SqlState::CharacterNotInRepertoire
    );
    assert_eq!(
        code(&[2], DataType::Bool),
        SqlState::InvalidBinaryRepresentation
    );
    assert_eq!(
        code(&[0, 1, 0, 0], DataType::Vector(None)),
        SqlState::InvalidBinaryRepresentation
    );
    assert_eq!(
        code(&[2, b'1'], DataType::Jsonb),
        SqlState::InvalidBinaryRepresentation
    );
    let utc = Style::default();
    assert_eq!(
        decode_parameter(
            Some(b"x"),
            Format::Text,
            &DataType::Int4,
            (&utc, Encoding::Utf8, 0)
        )
        .expect_err("refused")
        .code(),
        SqlState::InvalidTextRepresentation
    );
    assert_eq!(
        decode_parameter(
            None,
            Format::Binary,
            &DataType::Int4,
            (&utc, Encoding::Utf8, 0)
        )
        .expect("NULL"),
        Value::Null
    );
}

#[test]
fn an_encoded_row_is_written_as_its_batch_is() {
    let values = [
        (DataType::Bool, Value::Bool(false)),
        (DataType::Int2, Value::Int2(i16::MIN)),
        (DataType::Int4, Value::Int4(-1)),
        (DataType::Int8, Value::Int8(i64::MIN)),
        (DataType::Float4, Value::Float4(-0.0)),
        (DataType::Float8, Value::Float8(f64::NAN)),
        (DataType::Text(Some(9)), Value::Text("two\nlines".into())),
        (DataType::Text(None), Value::Null),
        (DataType::Bytea, Value::Bytea(vec![0, 92, 255])),
        (DataType::Uuid, Value::Uuid([9; 16])),
        (DataType::Date, Value::Date(-1)),
        (DataType::Timestamp, Value::Timestamp(1)),
        (DataType::TimestampTz, Value::TimestampTz(-1)),
        (DataType::Jsonb, Value::Jsonb("[1.50, null]".into())),
        (DataType::Vector(Some(2)), Value::Vector(vec![0.1, -0.0])),
        (DataType::Vector(None), Value::Vector(vec![1e-9])),
        (DataType::Int8, Value::Null),
    ];
    let columns: Vec<ResultColumn> = values
        .iter()
        .map(|(data_type, _)| ResultColumn::plain(data_type.name(), *data_type))
        .collect();
    let types: Vec<DataType> = values.iter().map(|(data_type, _)| *data_type).collect();
    let named: Vec<_> = columns
        .iter()
        .map(|c| (c.name.clone(), c.data_type))
        .collect();
    let mut builder = arrow_map::BatchBuilder::new(&named);
    for (at, (_, value)) in values.iter().enumerate() {
        builder.push_value(at, value).expect("it is of its type");
    }
    builder.end_row();
    let batch = builder.finish().expect("a batch");
    let values: Vec<Value> = values.into_iter().map(|(_, value)| value).collect();
    let row = nodedb_types::row::encode(&values, &types).expect("a row");
    let mut scratch = String::new();
    let style =
        Style::in_zone(nodedb_types::datetime::TimeZone::named("Europe/Berlin").expect("known"));
    for format in [Format::Text, Format::Binary] {
        let (mut from_row, mut from_batch) = (BytesMut::new(), BytesMut::new());
        let form = Form {
            encoding: Encoding::Utf8,
            formats: &[format],
            style: &style,
        };
        data_row(&mut from_row, &row, &columns, form, &mut scratch).expect("written");
        let rows = data_rows(
            &mut from_batch,
            &batch,
            &columns,
            form,
            0..1,
            usize::MAX,
            &mut scratch,
        );
        assert_eq!(rows.expect("written"), 1);
        assert_eq!(from_row, from_batch);
    }
    // What is no row leaves nothing behind.
    let mut out = BytesMut::new();
    let form = Form {
        encoding: Encoding::Utf8,
        formats: &[],
        style: &style,
    };
    data_row(&mut out, b"no row", &columns, form, &mut scratch).expect_err("malformed");
    let short = nodedb_types::row::encode(&[Value::Text("x".into())], &[DataType::Text(None)]);
    data_row(
        &mut out,
        &short.expect("a row"),
        &columns,
        form,
        &mut scratch,
    )
    .expect_err("of another type");
    assert!(out.is_empty());
}
