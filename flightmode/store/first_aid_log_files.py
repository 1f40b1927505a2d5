"""The record of first aid, in files of each node, so that it works while etcd does not answer.

Each file has one writer: the steward writes what it did, and the API what it was told.
"""

from pathlib import Path
from typing import Final

from flightmode.model.monitoring.first_aid import AppliedRemedy, FirstAidReport, merge_applied_remedies
from flightmode.store import codec

DONE: Final = "first-aid-done.json"
HEARD: Final = "first-aid-heard.json"
LOOKED: Final = "first-aid-looked"
"""The primary's steward touches this file after each look."""


def read_recorded_acts(room: Path) -> tuple[AppliedRemedy, ...]:
    """Return the acts in the steward's directory.  A file that can't be read has none."""
    return merge_applied_remedies((*_read_acts_file(room / HEARD), *_read_acts_file(room / DONE)))


def decode_acts(content: bytes | None) -> tuple[AppliedRemedy, ...]:
    """Decode one of the files."""
    report = None if content is None else codec.load_if_readable(FirstAidReport, content)
    return () if report is None else report.acts


def _read_acts_file(path: Path) -> tuple[AppliedRemedy, ...]:
    try:
        return decode_acts(path.read_bytes())
    except OSError:
        return ()
