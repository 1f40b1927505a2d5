"""Argv of every command of pgBackRest that we run.  Pure; no secret ever stands in one."""

from datetime import UTC, datetime
from pathlib import Path

from flightmode.model.archive import BackupKind, Moment
from flightmode.repository.settings import PROGRAM, ArchiveConfig

_LOWEST = ("nice", "-n", "19", "ionice", "-c", "3")
"""Clients come first: a backup may take as long as it takes."""
_QUERY_S = 1800
"""What pgBackRest gives each query by default (`db-timeout`)."""


def _command(config: ArchiveConfig, *words: str) -> tuple[str, ...]:
    return (PROGRAM, f"--config={config.conf}", f"--stanza={config.stanza}", *words)


def prepare(config: ArchiveConfig) -> tuple[str, ...]:
    return _command(config, "stanza-create")


def info(config: ArchiveConfig) -> tuple[str, ...]:
    return _command(config, "info", "--output=json")


def listing(config: ArchiveConfig, folder: str) -> tuple[str, ...]:
    """What is in `folder` of the stored WAL, by its names."""
    path = f"archive/{config.stanza}/{folder}".rstrip("/")
    return _command(config, "repo-ls", "--output=json", path)


def backups(config: ArchiveConfig) -> tuple[str, ...]:
    """Every file of this cluster's backups, with its size."""
    return _command(config, "repo-ls", "--output=json", "--recurse", f"backup/{config.stanza}")


def content(config: ArchiveConfig, path: str) -> tuple[str, ...]:
    """What a stored file holds, decrypted."""
    return _command(config, "repo-get", f"archive/{config.stanza}/{path}")


def trial(config: ArchiveConfig, verb: str, name: str) -> tuple[str, ...]:
    """Write (`put`), read (`get`) or delete (`rm`) a file that belongs to nothing else.

    `raw`: no passphrase for it; there would be none before the first backup.
    """
    words = () if verb == "rm" else ("--raw",)
    return _command(config, f"repo-{verb}", *words, name)


def push(config: ArchiveConfig, path: Path) -> tuple[str, ...]:
    return _command(config, "archive-push", str(path))


def fetch(config: ArchiveConfig, name: str, into: Path) -> tuple[str, ...]:
    return _command(config, "archive-get", name, str(into))


def back_up(config: ArchiveConfig, kind: BackupKind, spread_s: float | None) -> tuple[str, ...]:
    """It does not look for the WAL that it needs, nor for an archive_command: we store WAL."""
    words = [f"--type={kind}", "--no-expire-auto", "--no-archive-check"]
    if spread_s is not None:
        # One query waits for the checkpoint, and the protocol must be more patient than a query.
        query_s = int(spread_s) + _QUERY_S
        words += [
            "--no-start-fast",
            f"--db-timeout={query_s}",
            f"--protocol-timeout={query_s + 30}",
        ]
    return (*_LOWEST, *_command(config, *words, "backup"))


def expire(config: ArchiveConfig) -> tuple[str, ...]:
    return _command(config, "expire")


def restore(
    config: ArchiveConfig, into: Path, moment: Moment, backup: str | None
) -> tuple[str, ...]:
    """`latest`: also over failovers, which begin timelines."""
    words = [f"--pg1-path={into}", "--archive-mode=off", "--target-timeline=latest"]
    # Else they would come into those of the server that runs.
    words.append(f"--tablespace-map-all={into}.spaces")
    if backup is not None:
        words.append(f"--set={backup}")
    if moment.point is not None:
        words += ["--type=name", f"--target={moment.point}", "--target-action=promote"]
    elif moment.wall_s is not None:
        words += ["--type=time", f"--target={_time(moment.wall_s)}", "--target-action=promote"]
    return _command(config, *words, "restore")


def _time(wall_s: float) -> str:
    return datetime.fromtimestamp(wall_s, UTC).strftime("%Y-%m-%d %H:%M:%S.%f+00")
