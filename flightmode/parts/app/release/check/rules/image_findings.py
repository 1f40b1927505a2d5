"""Says what an image needs and does not get here, before it starts and after it has failed.  Pure."""

import re
from collections.abc import Iterator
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


def judge_image(image: ImageRelease) -> Iterator[ReleaseFinding]:
    """Yield what the image's own configuration shows."""
    if volumes := [path for path in image.volumes if not _WRITABLE.fullmatch(path)]:
        named = " and ".join(map(ascii, volumes[:5]))
        yield ReleaseFinding(
            f"The image expects to write to its VOLUME {named}, which is read-only here.",
            (
                "Files on one machine's disk would be missing on the others, and be lost with that machine.",
                "Keep them in the database or in object storage, and remove the VOLUME line.",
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
