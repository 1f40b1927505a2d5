"""Text files are read in any common encoding and line ending, or refused with the reason."""

import codecs
from pathlib import Path

import pytest

from flightmode.errors import ConfigMissing, FileMissing
from flightmode.model.text.text_file import decode_text_file
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.pki import read_private_text, write_private
from tests.unit.config.parsing_setup import GOOD

TEXT = "name = 'Zürich'\nport = 1\n"

SAVED = {
    "plain": TEXT.encode(),
    "a byte-order mark": codecs.BOM_UTF8 + TEXT.encode(),
    "Windows": TEXT.replace("\n", "\r\n").encode(),
    "an old Mac": TEXT.replace("\n", "\r").encode(),
    "UTF-16": codecs.BOM_UTF16_LE + TEXT.encode("utf-16-le"),
    "UTF-16, the other way round": codecs.BOM_UTF16_BE + TEXT.encode("utf-16-be"),
    "UTF-16 without a mark": TEXT.encode("utf-16-le"),
    "UTF-32": codecs.BOM_UTF32_LE + TEXT.encode("utf-32-le"),
}

NO_TEXT = {
    "NUL bytes": b"PK\x03\x04\x14\x00\x06\x00",
    "line 2 is not valid UTF-8": "a = 1\nb = 'Zürich'\n".encode("cp1252"),
    "RTF": b"{\\rtf1\\ansi name = 1}",
    "damaged": codecs.BOM_UTF16_LE + b"a\0b",
}


@pytest.mark.parametrize("data", SAVED.values(), ids=SAVED)
def test_a_text_is_read_however_it_was_saved(data: bytes) -> None:
    assert decode_text_file(data) == TEXT


@pytest.mark.parametrize(("cause", "data"), NO_TEXT.items(), ids=NO_TEXT)
def test_what_is_no_text_is_refused_by_its_cause(cause: str, data: bytes, tmp_path: Path) -> None:
    toml = tmp_path / "flightmode.toml"
    toml.write_bytes(data)
    with pytest.raises(ConfigMissing, match=cause):
        load_cluster_dir(toml)


def test_flightmode_toml_and_secrets_may_come_from_windows(tmp_path: Path) -> None:
    toml, secret = tmp_path / "flightmode.toml", tmp_path / "app"
    toml.write_bytes(GOOD.replace("\n", "\r\n").encode("utf-16"))
    assert list(load_cluster_dir(toml).config.nodes) == ["ams", "fra", "wit"]
    write_private(secret, codecs.BOM_UTF8 + b"a word\r\n")
    assert read_private_text(secret) == "a word"
    write_private(secret, b"\xff\x00\xff")
    with pytest.raises(FileMissing, match="can't be read"):
        read_private_text(secret)
