"""Compares the names of Flightmode's releases, such as `0.3.0.dev202701051755+gefdf1e11-1a2b3c4d`."""

import math
import re
from typing import Final

_UNTAGGED: Final = {"0.3.0": "0.3.0.dev202701051755"}
"""The version that each release's commit builds as in a clone without its tag."""
_CE759504: Final = "0.4.0.dev202701081306"
"""The version of ce759504, the released build on the way to 0.4.0."""


def is_older(release: str, version: str) -> bool:
    """Whether a release comes before a version.  A build does before the version that it leads to."""
    return _rank_release(release) < _rank_release(_UNTAGGED.get(version, version))


def is_after_ce759504(release: str) -> bool:
    """Whether a release is newer than that build.  One on the way to 0.4.0 without a date, `dev0`, counts as newer."""
    return is_older(_CE759504, release) or release.startswith("0.4.0.dev0+")


def _rank_release(name: str) -> tuple[float, ...]:
    """An unknown name comes before all others."""
    version = re.match(r"(\d+)\.(\d+)\.(\d+)(?:\.dev(\d+))?(?:[-+]|$)", name)
    if version is None:
        return ()
    return tuple(math.inf if number is None else int(number) for number in version.groups())
