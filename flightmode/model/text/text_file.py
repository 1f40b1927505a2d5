"""Decodes text files as people save them: from Windows editors, spreadsheets or old Macs."""

import codecs
from typing import Final

_MARKS: Final = (
    # UTF-32 comes before UTF-16, because their little-endian marks begin with the same bytes.
    (codecs.BOM_UTF8, "utf-8"),
    (codecs.BOM_UTF32_LE, "utf-32-le"),
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)
_RICH: Final = "{\\rtf"


def decode_text_file(data: bytes) -> str:
    """Decode `data` and normalize its line endings. Raises ValueError if it is not plain text."""
    encoding, mark = _detect_encoding(data)
    try:
        text = data[len(mark) :].decode(encoding)
    except UnicodeDecodeError as wrong:
        raise ValueError(_describe_decode_error(data, encoding, wrong.start)) from None
    if "\0" in text:
        raise ValueError("it is not a text file: it contains NUL bytes")
    if text.startswith(_RICH):
        raise ValueError("it is a rich text document (RTF): save it as plain text")
    return text.replace("\r\n", "\n").replace("\r", "\n")


def _detect_encoding(data: bytes) -> tuple[str, bytes]:
    for mark, encoding in _MARKS:
        if data.startswith(mark):
            return encoding, mark
    # There is no byte order mark. In UTF-16, every second byte of ASCII text is zero.
    if data[1:2] == b"\0" and data[:1] != b"\0":
        return "utf-16-le", b""
    if data[:1] == b"\0" and data[1:2] != b"\0":
        return "utf-16-be", b""
    return "utf-8", b""


def _describe_decode_error(data: bytes, encoding: str, start: int) -> str:
    if encoding != "utf-8":
        return f"it looks like {encoding.upper()} but is damaged: save it as UTF-8"
    if b"\0" in data:
        return "it is not a text file: it contains NUL bytes"
    line = data.count(b"\n", 0, start) + 1
    return f"line {line} is not valid UTF-8: save the file as UTF-8"
