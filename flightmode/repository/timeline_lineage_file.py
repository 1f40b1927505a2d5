"""Encodes the records of the lineage.

Each record holds the whole lineage, and is named after its live timeline.  So a leader that was
replaced can't overwrite its successor's record.  The first line is the checksum of the second.
"""

import hashlib
import json
import re
from dataclasses import asdict
from typing import Final

from cattrs import Converter

from flightmode.model.backups.backup_archive import Lineage

_NAME: Final = re.compile(r"[0-9A-F]{8}\.json")
_CONVERTER: Final = Converter()


def lineage_file_name(lineage: Lineage) -> str:
    return f"{lineage.live_branch.history.timeline:08X}.json"


def is_lineage_file_name(name: str) -> bool:
    return _NAME.fullmatch(name) is not None


def dump(lineage: Lineage) -> str:
    text = json.dumps(asdict(lineage))
    return f"{_checksum(text)}\n{text}"


def load(record: str) -> Lineage | None:
    """Decode a record.  None: it is damaged.  Fields that a later release adds are ignored."""
    checksum, _, text = record.partition("\n")
    return _CONVERTER.structure(json.loads(text), Lineage) if checksum == _checksum(text) else None


def _checksum(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()
