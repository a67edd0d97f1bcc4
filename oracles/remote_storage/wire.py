"""A client of remote write and remote read, with its own protobuf encoding, so that it can also send what is wrong.

A series is a pair of labels and samples. Labels are a dictionary or a list of pairs. A sample is a time in milliseconds
and the bits of its value.
"""

import base64
import collections
import contextlib
import http.client
import struct

import pyarrow

PROTOBUF = "application/x-protobuf"
VERSION_2 = {"Content-Type": f"{PROTOBUF};proto=io.prometheus.write.v2.Request"}
STALE, NAN = 0x7FF0000000000002, 0x7FF8000000000001
EARLIEST, LATEST = -(2**63), 2**63 - 1
OPERATORS = ["=", "!=", "=~", "!~"]

Reply = collections.namedtuple("Reply", "status headers body")


def bits(value):
    return int.from_bytes(struct.pack("<d", value), "little")


def varint(value):
    value, out = value % 2**64, bytearray()
    while value > 127:
        out.append(value & 127 | 128)
        value >>= 7
    return bytes([*out, value])


def take_varint(data, at):
    value = shift = 0
    while data[at] > 127:
        value, shift, at = value | (data[at] & 127) << shift, shift + 7, at + 1
    return value | data[at] << shift, at + 1


def field(tag, value):
    """Encodes an integer, a text or bytes."""
    if isinstance(value, int):
        return varint(tag << 3) + varint(value)
    data = value.encode() if isinstance(value, str) else value
    return varint(tag << 3 | 2) + varint(len(data)) + data


def fields(data):
    """Decodes a message into the values of each of its tags."""
    found, at = collections.defaultdict(list), 0
    while at < len(data):
        key, at = take_varint(data, at)
        if key & 7 == 1:
            value, at = int.from_bytes(data[at : at + 8], "little"), at + 8
        else:
            value, at = take_varint(data, at)
        if key & 7 == 2:
            value, at = data[at : at + value], at + value
        found[key >> 3].append(value)
    return found


def compress(message):
    return pyarrow.compress(message, "snappy", asbytes=True)


def pairs(labels):
    return sorted(labels.items()) if isinstance(labels, dict) else labels


def encode_samples(samples):
    return b"".join(field(2, b"\x09" + value.to_bytes(8, "little") + field(2, time)) for time, value in samples)


def encode_series(labels, samples):
    return b"".join(field(1, field(1, name) + field(2, value)) for name, value in pairs(labels)) + encode_samples(
        samples
    )


def encode_v1(series):
    return b"".join(field(1, encode_series(*own)) for own in series)


def encode_v2(series, suffix=b""):
    """`suffix` is appended to each series."""
    symbols, out = {"": 0}, []
    for labels, samples in series:
        references = b"".join(varint(symbols.setdefault(text, len(symbols))) for pair in pairs(labels) for text in pair)
        out.append(field(5, field(1, references) + encode_samples(samples) + suffix))
    return b"".join([*(field(4, text) for text in symbols), *out])


def encode_query(matchers, start=EARLIEST, end=LATEST, hints=None):
    """A matcher is a name, an operator and a value. `hints` is another range."""
    encoded = (field(1, OPERATORS.index(how)) + field(2, name) + field(3, value) for name, how, value in matchers)
    hints = field(4, field(3, hints[0]) + field(4, hints[1])) if hints else b""
    return field(1, field(1, start) + field(2, end) + b"".join(field(3, own) for own in encoded) + hints)


def decode_results(body):
    """The series of each result, in the order of the reply."""
    message = pyarrow.decompress(body, take_varint(body, 0)[0], "snappy", asbytes=True)
    signed = lambda value: value - (value >> 63 << 64)

    def series(own):
        labels = [(label[1][0].decode(), label[2][0].decode()) for label in map(fields, own[1])]
        return labels, [(signed(sum(sample[2])), sum(sample[1])) for sample in map(fields, own[2])]

    return [[series(fields(own)) for own in fields(result)[1]] for result in fields(message)[1]]


class Client:
    """Speaks to `host:port`. `parameters` is the query string of its requests."""

    def __init__(self, address, parameters="", login=None, prefix="/prometheus", headers=()):
        self.address, self.parameters, self.prefix = address, parameters, prefix
        self.headers = {"Content-Type": PROTOBUF, "Content-Encoding": "snappy", **dict(headers)}
        if login:
            self.headers["Authorization"] = f"Basic {base64.b64encode(login.encode()).decode()}"

    def post(self, path, body, headers=()):
        with contextlib.closing(http.client.HTTPConnection(self.address, timeout=300)) as connection:
            connection.request("POST", f"{self.prefix}/{path}?{self.parameters}", body, self.headers | dict(headers))
            reply = connection.getresponse()
            return Reply(reply.status, reply.headers, reply.read())

    def send(self, path, message, headers=()):
        return self.post(path, compress(message), headers)

    def write(self, series, version=1, status=204):
        encode, headers = (encode_v1, {}) if version == 1 else (encode_v2, VERSION_2)
        reply = self.send("write", encode(series), headers)
        assert reply.status == status, reply
        return reply

    def read(self, *query, **options):
        reply = self.send("read", encode_query(*query, **options))
        assert reply.status == 200, reply
        [result] = decode_results(reply.body)
        return result
