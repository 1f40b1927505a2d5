"""Compares the names of Flightmode's releases, such as `0.3.0.dev202701051755+gefdf1e11-1a2b3c4d`."""

import math
import re
from typing import Final

OLDEST_VERSION: Final = "0.3.0"
"""The oldest release that this one works with."""
_UNTAGGED: Final = {"0.3.0": "0.3.0.dev202701051755"}
"""For each release, the version that its commit gets when it is built without the tag."""
_CE759504: Final = "0.4.0.dev202701081306"
"""The version of ce759504, a development build of 0.4.0 that was released."""


def is_older(release: str, version: str) -> bool:
    """Whether a release is older than a version.  A development build is older than its final version."""
    return _rank_release(release) < _rank_release(_UNTAGGED.get(version, version))


def is_after_ce759504(release: str) -> bool:
    """Whether a release is newer than ce759504.  An undated build, `0.4.0.dev0`, counts as newer."""
    return is_older(_CE759504, release) or release.startswith("0.4.0.dev0+")


def _rank_release(name: str) -> tuple[float, ...]:
    """Return a sort key.  A name without a version sorts first."""
    version = re.match(r"(\d+)\.(\d+)\.(\d+)(?:\.dev(\d+))?(?:[-+]|$)", name)
    if version is None:
        return ()
    return tuple(math.inf if number is None else int(number) for number in version.groups())
