"""Finds the volumes of an image, whose files would be lost.  Pure."""

import json
import re
from collections.abc import Iterator, Sequence
from pathlib import PurePosixPath
from typing import Final

from flightmode.model.app.image_release import ImageRelease
from flightmode.parts.app.release.check.rules.finding import ReleaseFinding

_TEMPORARY: Final = re.compile(r"(/var)?/tmp(/.*)?")


def judge_volumes(image: ImageRelease, disposable_volumes: Sequence[str]) -> Iterator[ReleaseFinding]:
    """Yield a finding for the volumes that are neither temporary nor disposable."""
    disposable = {*map(PurePosixPath, disposable_volumes)}
    declared = [str(PurePosixPath("/", path)) for path in image.volumes if not _TEMPORARY.fullmatch(path)]
    if volumes := [path for path in declared if PurePosixPath(path) not in disposable]:
        named = " and ".join(map(ascii, volumes[:5]))
        yield ReleaseFinding(
            f"The image expects to write to its VOLUME {named}, which is emptied at each start.",
            (
                "Files on one machine's disk would be missing on the others, and be lost with that machine.",
                "Keep them in the database or in a bucket (docs/how-to/uploads.md), and remove the VOLUME line.",
                "Or, if nothing there must be kept:",
                f"[app.image] disposable_volumes = {json.dumps([*disposable_volumes, *volumes])}",
            ),
            is_sure=True,
            faults=tuple(f"volume {path}" for path in volumes),
        )
