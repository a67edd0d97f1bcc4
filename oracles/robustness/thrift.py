"""Thrift's compact protocol, as far as the metadata of Parquet uses it.

A value is a `Node`, so that a fuzzer can change its type, its content and its declared length one by one.
"""

import dataclasses

TRUE, FALSE, BYTE, I16, I32, I64, DOUBLE, BINARY, LIST, STRUCT = 1, 2, 3, 4, 5, 6, 7, 8, 9, 12


@dataclasses.dataclass
class Node:
    """The content is a number, bytes, a list of nodes, or a dict from field numbers to nodes."""

    kind: int
    content: object = None
    # The length that a text or a list declares, if it is not the true one.
    declared: int | None = None
    element_kind: int = STRUCT

    def __getitem__(self, key):
        return self.content[key]

    def nodes(self):
        yield self
        if self.kind in (LIST, STRUCT):
            for child in self.content if self.kind == LIST else self.content.values():
                yield from child.nodes()


def varint(number):
    out = bytearray()
    while number > 127:
        out.append(number & 127 | 128)
        number >>= 7
    return bytes([*out, number])


def zigzag(number):
    return varint((number << 1 ^ number >> 63) & (1 << 64) - 1)


def read_varint(stream):
    number = shift = 0
    while True:
        [byte] = stream.read(1)
        number, shift = number | (byte & 127) << shift, shift + 7
        if byte < 128:
            return number


def read(stream, kind=STRUCT):
    if kind in (TRUE, FALSE):
        return Node(kind)
    if kind in (I16, I32, I64):
        number = read_varint(stream)
        return Node(kind, number >> 1 ^ -(number & 1))
    if kind in (BYTE, DOUBLE, BINARY):
        return Node(kind, stream.read({BYTE: 1, DOUBLE: 8}.get(kind) or read_varint(stream)))
    if kind == LIST:
        [head] = stream.read(1)
        count = read_varint(stream) if head >> 4 == 15 else head >> 4
        return Node(kind, [read(stream, head & 15) for _ in range(count)], element_kind=head & 15)
    fields, number = {}, 0
    while head := stream.read(1)[0]:
        number = number + (head >> 4) if head >> 4 else read(stream, I16).content
        fields[number] = read(stream, head & 15)
    return Node(kind, fields)


def write(node):
    if node.kind in (TRUE, FALSE):
        return b""
    if node.kind in (I16, I32, I64):
        return zigzag(node.content)
    if node.kind in (BYTE, DOUBLE):
        return node.content
    length = len(node.content) if node.declared is None else node.declared
    if node.kind == BINARY:
        return varint(length) + node.content
    if node.kind == LIST:
        return bytes([0xF0 | node.element_kind]) + varint(length) + b"".join(map(write, node.content))
    return b"".join(bytes([own.kind]) + zigzag(number) + write(own) for number, own in node.content.items()) + b"\0"
