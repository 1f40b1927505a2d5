"""Says what an image needs and does not get here, before it starts and after it has failed.  Pure."""

import json
import re
from collections.abc import Iterator, Sequence
from pathlib import PurePosixPath
from typing import Final

from flightmode.config import Config
from flightmode.model.app.app_paths import PRODUCTION
from flightmode.model.app.image_release import ImageRelease
from flightmode.parts.app.release.check.rules.finding import ReleaseFinding

_WRITABLE: Final = re.compile(r"(/var)?/tmp(/.*)?")
_READ_ONLY: Final = re.compile(r"read-?only (file ?system|database)|EROFS", re.IGNORECASE)
_NEEDS_ROOT: Final = re.compile(
    r"operation not permitted|permission denied|EPERM|EACCES|(be|as|requires?) root|no new privileges", re.IGNORECASE
)


def judge_image(image: ImageRelease, disposable_volumes: Sequence[str]) -> Iterator[ReleaseFinding]:
    """Yield what the image's own configuration shows."""
    disposable = {*map(PurePosixPath, disposable_volumes)}
    declared = [str(PurePosixPath("/", path)) for path in image.volumes if not _WRITABLE.fullmatch(path)]
    for path in (path for path in declared if PurePosixPath(path) in disposable):
        yield ReleaseFinding(f"The disposable VOLUME {path!a} is read-only here. Only /tmp and $HOME take files.")
    if volumes := [path for path in declared if PurePosixPath(path) not in disposable]:
        named = " and ".join(map(ascii, volumes[:5]))
        yield ReleaseFinding(
            f"The image expects to write to its VOLUME {named}, which is read-only here.",
            (
                "Files on one machine's disk would be missing on the others, and be lost with that machine.",
                "Keep them in the database or in a bucket (docs/how-to/uploads.md), and remove the VOLUME line.",
                "Or, if nothing there must be kept:",
                f"[app.image] disposable_volumes = {json.dumps([*disposable_volumes, *volumes])}",
            ),
            is_sure=True,
            faults=tuple(f"volume {path}" for path in volumes),
        )


def advise_on_failure(image: ImageRelease, config: Config, output: str) -> list[str]:
    """Return the remedies for the causes that the output of a failed start or migration shows."""
    advice = []
    port = config.entry.port
    if _READ_ONLY.search(output):
        advice.append(
            "An image is read-only here, except for /tmp and $HOME. Write those files in the Dockerfile, or with "
            "`app.build`. If the image's start script writes them, set `app.command` to the server's own command."
        )
    elif _NEEDS_ROOT.search(output):
        advice.append(
            "An image runs without root here: it can't change the user or a file's owner, or listen on a port below "
            "1024. Set `app.command` to the server's own command, and `entrypoint = []` in [app.image]."
        )
    if "Connection refused" in output and image.ports and port not in image.ports:
        exposed = image.ports[0]
        remedy = "Set `app.command` to a command that listens on $PORT"
        if exposed >= 1024 and config.app.instance == PRODUCTION:
            remedy = f"Set `port = {exposed}` in [entry]"
        advice.append(
            f"The image exposes port {exposed}, and nothing listens on port {port}. "
            f"{remedy}, and run `flightmode provision`."
        )
    return advice
