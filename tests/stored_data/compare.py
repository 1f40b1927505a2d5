"""Finds the fixtures, and compares what an old commit has written with what this one reads."""

import json
import lzma
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from flightmode.store import codec

STORED = Path(__file__).parent


def read_json(path: Path) -> Any:
    return json.loads(lzma.decompress(path.read_bytes()) if path.suffix == ".xz" else path.read_bytes())


def list_lost_fields(written: dict[str, Any], value: object) -> set[str]:
    """Return the path of each written field that `value` lacks, or has with another content."""
    return set(_list_differences(written, json.loads(codec.dump(value)), ""))


def _list_differences(written: object, read: object, path: str) -> Iterator[str]:
    if isinstance(written, dict) and isinstance(read, dict):
        for name, field in written.items():
            inner = f"{path}.{name}".removeprefix(".")
            yield from _list_differences(field, read[name], inner) if name in read else [inner]
    elif isinstance(written, list) and isinstance(read, list) and len(written) == len(read):
        for written_item, read_item in zip(written, read, strict=True):
            yield from _list_differences(written_item, read_item, path)
    elif written != read:
        yield path
