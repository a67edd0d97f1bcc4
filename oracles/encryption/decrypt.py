"""Decrypts a stopped data directory, as `docs/format/encryption.md` describes it.

It was written from that page, and uses only the standard library and `cryptography`.
"""

import hmac
import re
import shutil
import struct

from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.kdf.argon2 import Argon2id
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

KEY_FILES = ["data-key", "data-key.copy"]
SECTOR = 512
# The header of a record of the Raft log: magic, checksum, version and group, length, durable bytes.
RECORD = struct.Struct("<4sI4xI4x")


def crc_of_byte(crc):
    for _ in range(8):
        crc = crc >> 1 ^ 0x82F63B78 * (crc & 1)
    return crc


CRC_TABLE = [crc_of_byte(byte) for byte in range(256)]


def crc32c(data):
    crc = 0xFFFFFFFF
    for byte in data:
        crc = crc >> 8 ^ CRC_TABLE[(crc ^ byte) & 0xFF]
    return crc ^ 0xFFFFFFFF


def key_id(key):
    return hmac.digest(key, b"key id", "sha256")[:8]


def hkdf(key, salt, info, length):
    return HKDF(hashes.SHA256(), length, salt, info).derive(key)


def unseal(key, sealed, context):
    assert sealed[:16] == b"NDBENC01" + key_id(key), "the value is not sealed with this key"
    return AESGCM(hkdf(key, sealed[16:48], b"NDBENC01", 32)).decrypt(bytes(12), sealed[48:], context)


def open_data_key(stored, master_key, passphrase):
    magic, _, kind, passes, memory_mib, salt, sealed, checksum = struct.unpack("<8sQIHH16s96sI", stored)
    assert magic == b"NDBKEY01" and checksum == crc32c(stored[:-4]), "the key file is damaged"
    assert kind == (passphrase is not None), "the directory has the other kind of secret"
    if passphrase is not None:
        argon2 = Argon2id(salt=salt, length=32, iterations=passes, lanes=4, memory_cost=memory_mib * 1024)
        master_key = argon2.derive(passphrase.encode())
    return unseal(master_key, sealed, stored[:40])


def decrypt_sectors(data_key, path):
    aes, content = algorithms.AES(hkdf(data_key, path.stem.encode(), b"NDBXTS01", 64)), bytearray(path.read_bytes())
    assert len(content) % SECTOR == 0, f"{path} does not have whole sectors"
    for start in range(0, len(content), SECTOR):
        if (sector := content[start : start + SECTOR]) != bytes(SECTOR):
            tweak = (start // SECTOR).to_bytes(16, "little")
            content[start : start + SECTOR] = Cipher(aes, modes.XTS(tweak)).decryptor().update(sector)
    path.write_bytes(content)


def decrypt_records(data_key, path):
    """Each record keeps its length. The first one that is not valid ends the segment."""
    content, start = bytearray(path.read_bytes()), 0
    while start + RECORD.size <= len(content):
        magic, checksum, length = RECORD.unpack_from(content, start)
        body, end = start + RECORD.size, start + length
        if magic != b"NDBR" or end < body or checksum != crc32c(content[start + 8 : end]):
            break
        content[body:end] = unseal(data_key, bytes(content[body:end]), b"raft log") + bytes(64)
        struct.pack_into("<I", content, start + 4, crc32c(content[start + 8 : end]))
        start = end
    path.write_bytes(content)


def plain_manifest(text, data_key):
    *lines, last = text.splitlines(keepends=True)
    lines.remove(f'data_key = "{key_id(data_key).hex()}"\n')
    body = "".join(lines)
    return body + re.sub(r"\b[0-9a-f]{8}\b", f"{crc32c(body.encode()):08x}", last)


def decrypt_directory(source, target, master_key=None, passphrase=None):
    """Makes `target` a plain copy of the data directory `source`, without its forks and temporary files."""
    stored, copy = ((source / name).read_bytes() for name in KEY_FILES)
    assert stored == copy, "a rotation is not finished"
    data_key = open_data_key(stored, master_key, passphrase)
    shutil.copytree(source, target, ignore=shutil.ignore_patterns(*KEY_FILES, "forks", "spill"))
    for folder in "store", "wal", "set-aside":
        for path in target.glob(f"{folder}/*"):
            decrypt_sectors(data_key, path)
    for path in target.glob("raft/log-*"):
        decrypt_records(data_key, path)
    for path in target.glob("raft/identity"):
        path.write_bytes(unseal(data_key, path.read_bytes(), b"identity"))
    (target / "manifest").write_text(plain_manifest((source / "manifest").read_text(), data_key))
