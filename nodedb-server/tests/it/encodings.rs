//! Client encodings, in the bytes of the protocol. Drivers hide them.

use std::io::{Read, Write};
use std::net::TcpStream;

use crate::node::{Folder, open};

/// Everything that the server answers to a session in LATIN9 with these messages. An invalid one ends it.
fn answers(messages: &[(&[u8], &[u8])]) -> Vec<u8> {
    let folder = Folder::new();
    let node = open(&folder, 1);
    let start: (&[u8], &[u8]) = (
        b"",
        b"\0\x03\0\0user\0me\0database\0nodedb\0client_encoding\0latin9\0\0",
    );
    let mut out = Vec::new();
    for (kind, body) in [&[start], messages, &[(b"!", b"")]].concat() {
        out.extend(kind);
        out.extend((body.len() as u32 + 4).to_be_bytes());
        out.extend(body);
    }
    let mut socket = TcpStream::connect(node.addresses().pg).expect("connects");
    socket
        .set_read_timeout(Some(crate::transactions::SOON))
        .expect("a timeout");
    socket.write_all(&out).expect("sends");
    let mut answer = Vec::new();
    socket.read_to_end(&mut answer).expect("is closed");
    node.stop().expect("stops");
    answer
}

/// Asserts that the parts occur in this order.
fn assert_has(answer: &[u8], parts: &[&[u8]]) {
    let mut rest = answer;
    for part in parts {
        let at = rest.windows(part.len()).position(|window| window == *part);
        let at =
            at.unwrap_or_else(|| panic!("no {} in {}", part.escape_ascii(), rest.escape_ascii()));
        rest = &rest[at + part.len()..];
    }
}

#[test]
fn statements_results_and_messages_are_converted() {
    let answer = answers(&[
        (b"Q", b"SELECT '\xa4' AS \"\xe4\", ascii('\xa4')\0"),
        (b"Q", b"SELECT * FROM \"\xe4\"\0"),
        (b"Q", b"SELECT chr(1046)\0"),
        (b"Q", b"LISTEN c; NOTIFY c, '\xa4'\0"),
        (b"Q", b"SET NAMES 'WIN1252'; SELECT chr(8364)\0"),
        (b"Q", b"SELECT '\x81'\0"),
        (b"Q", b"SET client_encoding = sql_ascii\0"),
        (b"Q", b"SELECT chr(228)\0"),
    ]);
    assert_has(
        &answer,
        &[
            b"client_encoding\0LATIN9\0",
            b"\0\x02\xe4\0",
            b"\0\0\0\x01\xa4\0\0\0\x048364",
            b"relation \"\xe4\" does not exist",
            b"C22P05",
            b"c\0\xa4\0",
            b"\0\0\0\x01\x80",
            b"client_encoding\0WIN1252\0",
            b"C22P05",
            b"\0\0\0\x02\xc3\xa4",
        ],
    );
}

#[test]
fn parameters_and_copies_are_converted() {
    let array = b"\0\0\0\x01\0\0\0\0\0\0\0\x19\0\0\0\x01\0\0\0\x01\0\0\0\x01\xa4";
    // A text and a binary parameter, and binary results.
    let bind = [
        b"\0\0\0\x02\0\0\0\x01\0\x02\0\0\0\x01\xe4\0\0\0\x19",
        &array[..],
        b"\0\x01\0\x01",
    ]
    .concat();
    let answer = answers(&[
        (b"Q", b"CREATE TABLE t (s text PRIMARY KEY, a text[])\0"),
        (b"P", b"\0INSERT INTO t VALUES ($1, $2) RETURNING s, a, octet_length(a[1]), '\\xa4'::bytea\0\0\0"),
        (b"B", &bind),
        (b"E", &[0; 5]),
        (b"S", b""),
        (b"Q", b"SELECT a FROM t WHERE s = '\xe4'\0"),
        (b"Q", b"COPY t FROM STDIN\0"),
        (b"d", b"\xf6\t{\\303\\274}\n"),
        (b"c", b""),
        (b"Q", b"COPY (SELECT * FROM t ORDER BY s) TO STDOUT\0"),
        (b"Q", b"COPY (SELECT max(s) FROM t) TO STDOUT (ENCODING 'utf8')\0"),
    ]);
    assert_has(
        &answer,
        &[
            b"\0\0\0\x01\xe4",
            array,
            b"\0\0\0\x04\0\0\0\x03\0\0\0\x01\xa4",
            b"{\xa4}",
            b"\xe4\t{\xa4}\n",
            b"\xf6\t{\xfc}\n",
            b"\xc3\xb6\n",
        ],
    );
}
