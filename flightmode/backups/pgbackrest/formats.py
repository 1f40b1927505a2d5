"""Encodes and decodes stored files: pgBackRest's indexes, manifests and WAL segments, and our lineage records.

We handle pgBackRest's formats ourselves because it has no command that copies a backup into another repository.
The passphrase opens `backup.info`, its key opens each manifest, and a manifest's key opens the backup's files.
So a copy only has to encrypt the manifest again.

The functions for pgBackRest's files raise ArchiveError for one that is damaged, or has an unknown format.
"""

import hashlib
import json
import re
import secrets
from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass
from typing import IO, Final

from cattrs import Converter
from cryptography.hazmat.primitives import padding
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

from flightmode.errors import ArchiveError
from flightmode.model.backups.backup_archive import Lineage

Sections = dict[str, dict[str, str]]
"""An index or a manifest: the JSON text of each value, by section and key, in the order of the file."""

_SALT_MARKER: Final = b"Salted__"
_CHECKSUM_KEY: Final = "backrest-checksum"
_CHUNK_BYTES: Final = 1 << 20
_LINEAGE_FILE_NAME: Final = re.compile(r"[0-9A-F]{8}\.json")
_CONVERTER: Final = Converter()


@dataclass(frozen=True, slots=True)
class StoredRange:
    """The bytes of one database file within a stored file of a backup.  A bundle has many such ranges."""

    offset: int
    length: int
    checksum: str | None
    """The SHA-1 of the stored bytes, if pgBackRest has recorded it."""


# Encryption.  A file has 8 bytes of marker, 8 bytes of salt, and then the AES-256-CBC ciphertext.


def encrypt_file(plain: bytes, passphrase: str) -> bytes:
    salt = secrets.token_bytes(8)
    padder = padding.PKCS7(128).padder()
    padded = padder.update(plain) + padder.finalize()
    encryptor = _build_cipher(passphrase, salt).encryptor()
    return _SALT_MARKER + salt + encryptor.update(padded) + encryptor.finalize()


def decrypt_file(encrypted: bytes, passphrase: str) -> bytes:
    salt = encrypted[8:16]
    decryptor = _build_cipher(passphrase, salt).decryptor()
    unpadder = padding.PKCS7(128).unpadder()
    try:
        padded = decryptor.update(encrypted[16:]) + decryptor.finalize()
        return unpadder.update(padded) + unpadder.finalize()
    except ValueError:
        raise ArchiveError("a stored file can't be decrypted") from None


def _build_cipher(passphrase: str, salt: bytes) -> Cipher[modes.CBC]:
    """Derive the key and the initialization vector as `openssl enc -md sha1` does."""
    material = b""
    block = b""
    while len(material) < 48:
        block = hashlib.sha1(block + passphrase.encode() + salt).digest()
        material += block
    return Cipher(algorithms.AES(material[:32]), modes.CBC(material[32:48]))


# Indexes and manifests.  They are INI files with JSON values, and end with a checksum.


def parse_sections(plain: bytes) -> Sections:
    """Parse an index or a manifest, and verify its checksum."""
    sections: Sections = {}
    section: dict[str, str] = {}
    for line in plain.decode(errors="surrogateescape").split("\n"):
        if line.startswith("["):
            section = sections.setdefault(line[1:-1], {})
        elif '={"' in line:
            # The key may be the name of a file, which may contain "=".  So split where the JSON object begins.
            key, _, rest = line.partition('={"')
            section[key] = '{"' + rest
        elif line:
            key, _, value = line.partition("=")
            section[key] = value
    # The checksum covers everything but itself.
    stored_checksum = sections.get("backrest", {}).pop(_CHECKSUM_KEY, None)
    if stored_checksum != _compute_sections_checksum(sections):
        raise ArchiveError("a stored index or manifest does not match its checksum")
    return sections


def render_sections(sections: Sections) -> bytes:
    """Render an index or a manifest, with its checksum in a last section."""
    checksum_section = {_CHECKSUM_KEY: _compute_sections_checksum(sections)}
    lines = []
    for name, section in (*sections.items(), ("backrest", checksum_section)):
        lines.append(f"[{name}]")
        lines.extend(f"{key}={value}" for key, value in section.items())
        lines.append("")
    return "\n".join(lines).encode(errors="surrogateescape")


def _compute_sections_checksum(sections: Sections) -> str:
    """Return the SHA-1 of the sections as one JSON object.  The result is a JSON string, so it has quotes."""
    text = _render_json_object({name: _render_json_object(section) for name, section in sections.items()})
    return json.dumps(hashlib.sha1(text.encode(errors="surrogateescape")).hexdigest())


def _render_json_object(json_by_key: Mapping[str, str]) -> str:
    """Join values that are JSON already into an object, without changing a byte of them."""
    members = [f"{json.dumps(key, ensure_ascii=False)}:{value}" for key, value in json_by_key.items()]
    return "{" + ",".join(members) + "}"


def read_manifest_key(index: Sections) -> str:
    """Return the key in `backup.info` with which the manifests are encrypted."""
    return str(json.loads(index["cipher"]["cipher-pass"]))


def list_needed_backups(manifest: Sections) -> set[str]:
    """Return the labels of the backups that this one depends on: its prior one, and those that hold its files."""
    labels = {json.loads(manifest["backup"].get("backup-prior", "null"))}
    for file_json in manifest["target:file"].values():
        labels.add(json.loads(file_json).get("reference"))
    labels.discard(None)
    return labels


def list_stored_ranges(manifest: Sections) -> dict[str, list[StoredRange]]:
    """Return the ranges of each file that a backup has stored itself, by the file's path in the backup's folder."""
    ranges_by_path: dict[str, list[StoredRange]] = {}
    for name, file_json in manifest["target:file"].items():
        file = json.loads(file_json)
        # An earlier backup holds a file that has a reference, and an empty file needs no stored bytes.
        if "reference" in file or not file["size"]:
            continue
        # "bni" is the number of the file's bundle, "bno" its offset there, and "rck" the checksum of the stored bytes.
        path = f"bundle/{file['bni']}" if "bni" in file else f"{name}.zst"
        stored_range = StoredRange(file.get("bno", 0), file.get("repo-size", file["size"]), file.get("rck"))
        ranges_by_path.setdefault(path, []).append(stored_range)
    return ranges_by_path


# Verifying stored data


def has_ranges(file: IO[bytes], ranges: Iterable[StoredRange]) -> bool:
    """Return whether the file contains each range, with the right checksum."""
    for stored_range in ranges:
        file.seek(stored_range.offset)
        digest = hashlib.sha1()
        remaining_bytes = stored_range.length
        while remaining_bytes:
            chunk = file.read(min(remaining_bytes, _CHUNK_BYTES))
            if not chunk:
                return False
            digest.update(chunk)
            remaining_bytes -= len(chunk)
        if stored_range.checksum is not None and stored_range.checksum != digest.hexdigest():
            return False
    return True


def stored_segment_path(name: str, checksum: str) -> str:
    """Return a segment's path below the WAL folder of its major version."""
    return f"{name[:16]}/{name}-{checksum}.zst"


def decompress_segment(compressed: bytes, size: int, checksum: str) -> bytes:
    """Decompress a WAL segment of `size` bytes, and verify it."""
    # Imported here: the operator's Python may be built without it.
    from compression import zstd

    try:
        segment = zstd.ZstdDecompressor().decompress(compressed, max_length=size)
    except zstd.ZstdError as error:
        raise ArchiveError(f"a stored segment is damaged: {error}") from error
    if len(segment) != size or hashlib.sha1(segment).hexdigest() != checksum:
        raise ArchiveError("a stored segment does not match its checksum")
    return segment


# Lineage records.  Each holds the whole lineage as one line of JSON, after a line with its checksum.


def lineage_file_name(lineage: Lineage) -> str:
    """Name a record after its live timeline, so that a replaced leader can't overwrite its successor's record."""
    return f"{lineage.live_branch.history.timeline:08X}.json"


def is_lineage_file_name(name: str) -> bool:
    return _LINEAGE_FILE_NAME.fullmatch(name) is not None


def dump_lineage(lineage: Lineage) -> str:
    text = json.dumps(asdict(lineage))
    return f"{_compute_lineage_checksum(text)}\n{text}"


def load_lineage(record: str) -> Lineage | None:
    """Decode a record, or return None if it is damaged.  Fields that a later release adds are ignored."""
    checksum, _, text = record.partition("\n")
    if checksum != _compute_lineage_checksum(text):
        return None
    return _CONVERTER.structure(json.loads(text), Lineage)


def _compute_lineage_checksum(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()
