"""Begins many QUIC handshakes and finishes none. They are copies of one real first packet (RFC 9001, section 5)."""

import hmac

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

INITIAL_SALT = bytes.fromhex("38762cf7f55934b34d179ae6a4c80cadccbb7f0a")
INITIAL, RETRY = 0, 3


def kind(packet):
    """The type of a packet with a long header, or None."""
    return packet[0] >> 4 & 3 if packet[0] & 0x80 else None


def connection_ids(packet):
    """The destination's and the source's, and the position after them."""
    middle = 6 + packet[5]
    end = middle + 1 + packet[middle]
    return packet[6:middle], packet[middle + 1 : end], end


def expand(secret, label, length):
    info = bytes([0, length, 6 + len(label)]) + b"tls13 " + label + b"\0"
    return hmac.digest(secret, info + b"\1", "sha256")[:length]


class Keys:
    """The keys of a client's first packets, which follow from the connection id."""

    def __init__(self, destination):
        secret = expand(hmac.digest(INITIAL_SALT, destination, "sha256"), b"client in", 32)
        self.cipher, self.iv = AESGCM(expand(secret, b"quic key", 16)), expand(secret, b"quic iv", 12)
        self.header = Cipher(algorithms.AES(expand(secret, b"quic hp", 16)), modes.ECB())

    def nonce(self, number):
        return (int.from_bytes(self.iv) ^ int.from_bytes(number)).to_bytes(12)

    def mask(self, packet, number_at):
        return self.header.encryptor().update(packet[number_at + 4 : number_at + 20])


def masked(header, number_at, mask):
    number = bytes(a ^ b for a, b in zip(header[number_at:], mask[1:]))
    return bytes([header[0] ^ mask[0] & 15]) + header[1:number_at] + number


def with_destination(packet, new):
    """A client's first packet for another connection. `new` is its id, of the same length."""
    old, _, at = connection_ids(packet)
    assert packet[at] == 0, "the packet has a token"
    size = 1 << (packet[at + 1] >> 6)
    number_at = at + 1 + size
    end = number_at + (int.from_bytes(packet[at + 1 : number_at]) & ((1 << 8 * size - 2) - 1))
    keys = Keys(old)
    mask = keys.mask(packet, number_at)
    body_at = number_at + 1 + ((packet[0] ^ mask[0]) & 3)
    header = masked(packet[:body_at], number_at, mask)
    body = keys.cipher.decrypt(keys.nonce(header[number_at:]), packet[body_at:end], header)

    keys, header = Keys(new), header[:6] + new + header[6 + len(new) :]
    body = keys.cipher.encrypt(keys.nonce(header[number_at:]), body, header)
    return masked(header, number_at, keys.mask(header + body, number_at)) + body
