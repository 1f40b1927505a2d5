"""Reads and writes wheel files (PyPA, "Binary distribution format").  Pure."""

import base64
import csv
import hashlib
import io
import lzma
import zipfile
import zlib

from flightmode.provision.release.binaries_and_platforms import PROGRAMS, Binaries
from flightmode.provision.release.read_installed_source import Files

EXTENSION_IN_WHEEL = "flightmode/_native.abi3.so"
MAX_BYTES = 1 << 30
"""Far more than a wheel of ours takes, even unpacked and with debug information."""
_SCRIPTS = ".data/scripts/"


def pack_wheel(version: str, files: Files) -> bytes:
    """Return a wheel of these files, with a new RECORD.  The same files always give the same wheel."""
    record = f"flightmode-{version}.dist-info/RECORD"
    lines = [f'"{name}",{_hash_for_record(content)},{len(content)}\n' for name, content in files.items()]
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w") as archive:
        for name, content in {**files, record: "".join([*lines, f"{record},,\n"]).encode()}.items():
            info = zipfile.ZipInfo(name)
            info.external_attr = (0o100755 if _SCRIPTS in name else 0o100644) << 16
            archive.writestr(info, content, zipfile.ZIP_DEFLATED)
    return buffer.getvalue()


def unpack_wheel(wheel: bytes) -> Files:
    """Return the files of a wheel without RECORD, which they must match.

    Raises ValueError, whose text continues a sentence about the wheel.
    """
    try:
        with zipfile.ZipFile(io.BytesIO(wheel)) as archive:
            if sum(each.file_size for each in archive.infolist()) > MAX_BYTES:
                raise ValueError("it is too large")
            files = {name: archive.read(name) for name in archive.namelist() if not name.endswith("/")}
        record = next((name for name in files if name.endswith(".dist-info/RECORD")), "")
        rows = csv.reader(files.pop(record, b"").decode().splitlines())
        listed = {name: hashed for name, hashed, _ in filter(None, rows) if name != record}
    except (
        zipfile.BadZipFile,
        zlib.error,
        lzma.LZMAError,
        csv.Error,
        EOFError,
        OSError,
        RuntimeError,
        ValueError,
    ) as e:
        raise ValueError(f"can't be read as a wheel ({e})") from None
    if wrong := listed.items() ^ {(name, _hash_for_record(content)) for name, content in files.items()}:
        raise ValueError(f"is damaged: {min(wrong)[0]!r} does not match its RECORD")
    return files


def extract_binaries(files: Files) -> Binaries:
    """Return the compiled files of a wheel.  Raises ValueError, like `unpack_wheel`."""
    programs = {name.partition(_SCRIPTS)[2]: content for name, content in files.items()}
    if EXTENSION_IN_WHEEL not in files or not programs.keys() >= set(PROGRAMS):
        raise ValueError("lacks the compiled proxy and fence")
    return Binaries(files[EXTENSION_IN_WHEEL], tuple(programs[name] for name in PROGRAMS))


def _hash_for_record(content: bytes) -> str:
    encoded = base64.urlsafe_b64encode(hashlib.sha256(content).digest())
    return f"sha256={encoded.decode().rstrip('=')}"
