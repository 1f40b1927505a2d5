"""The one file that runs pgBackRest."""

import os
import re
from collections.abc import Sequence
from typing import Final

from flightmode import process
from flightmode.errors import (
    ArchiveError,
    ArchiveRefused,
    ArchiveTaken,
    ArchiveUnreachable,
    BackupCutShort,
    ProgramMissing,
)
from flightmode.repository.settings import PROGRAM, ArchiveConfig

_SHOWN: Final = 1000
_ENVIRONMENT: Final = {
    "LC_ALL": "C.UTF-8",
    "PATH": os.environ.get("PATH", "/usr/bin:/bin"),
    # Limits that a user has set for everybody: a backup's session waits for a checkpoint, and then
    # is idle while the files are copied.
    "PGOPTIONS": "-c statement_timeout=0 -c idle_session_timeout=0",
}

_KINDS: Final[tuple[tuple[str, type[ArchiveError]], ...]] = (
    (r"ArchiveMismatchError|do not match", ArchiveTaken),
    # PostgreSQL can't be reached, or ended a connection.
    (r"\[(056|057|058|106)\]|NULL result required", BackupCutShort),
    (r"HTTP request failed with 40[134]|Permission denied|certificate", ArchiveRefused),
    (r"HostConnectError|unable to connect|unable to get address|failed with 5", ArchiveUnreachable),
    (r"timeout|timed out", ArchiveUnreachable),
)
"""By the first words that are found in what it says."""
_UNREADABLE: Final = re.compile("key/value found outside of section|CryptoError")
"""What it says of a file that it has decrypted with the wrong passphrase."""
_TOO_OLD: Final = "'sftp' is not allowed for"
"""What it says where it was built without SFTP, or before there was any (2.46)."""
_OF_S3: Final = re.compile("<Code>(.*?)</Code>.*?<Message>(.*?)</Message>", re.DOTALL)


async def run(
    config: ArchiveConfig,
    argv: Sequence[str],
    *,
    within_s: float | None,
    given: bytes | None = None,
) -> str:
    """Run it as the user of PostgreSQL; what it prints.  `given`: its standard input.

    It is killed with everything that it started at the deadline, and when the task is cancelled.
    Raises ArchiveError, one of its kinds where it can be told; ProgramMissing.
    """
    user = process.User(config.uid, config.gid)
    try:
        ended = await process.run(argv, _ENVIRONMENT, user=user, within_s=within_s, given=given)
    except FileNotFoundError:
        text = f"{PROGRAM} is not installed"
        raise ProgramMissing(text, hint=f"apt-get install {PROGRAM}") from None
    except TimeoutError:
        verb = next((word for word in argv[1:] if not word.startswith("-")), "")
        text = f"the backup storage did not answer within {within_s:g} s ({verb})"
        raise ArchiveUnreachable(text) from None
    if ended.status == 0:
        return ended.output
    raise error_of(ended.complaint)


def error_of(told: str) -> ArchiveError:
    """The kind of error, from the words of pgBackRest."""
    if _TOO_OLD in told:
        text = (
            "pgBackRest on this machine does not support SFTP: upgrade the database nodes to "
            "Debian 13, or choose another `kind` in [backup] of flightmode.toml"
        )
        return ArchiveError(text, hint="sensible-editor /etc/flightmode/flightmode.toml")
    if _UNREADABLE.search(told):
        return ArchiveRefused("the backups were encrypted with a different passphrase")
    kind = next((kind for words, kind in _KINDS if re.search(words, told)), ArchiveError)
    answer = _OF_S3.search(told)
    if answer is not None:
        return kind(f"the backup storage says {answer[1]}: {answer[2]}")
    # What follows is advice for who runs pgBackRest by hand, and whole requests.
    said = re.split(r"HINT:|\*\*\*", told[max(told.find("ERROR:"), 0) :])[0]
    return kind(f"pgBackRest says: {' '.join(said.split())[:_SHOWN]}")
