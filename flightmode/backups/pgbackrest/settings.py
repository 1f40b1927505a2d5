"""Defines a node's settings for one backup storage, and renders them as pgBackRest's environment.

pgBackRest gets no configuration file, because PostgreSQL could read and change one.  Nor do secrets go into
its arguments, which every user of the machine can read.  The options come from pgBackRest's configuration
reference, and except for SFTP, all exist in Debian 12's version 2.45.  This module does no I/O.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from flightmode.config.backup import Backup, BackupStorageKind
from flightmode.errors import ArchiveError
from flightmode.model.backups.stanza import Ancestry

PROGRAM: Final = "pgbackrest"

# The names of files in `secrets/`.
KEY_ID: Final = "backup-key-id"
KEY: Final = "backup-key"
PASSPHRASE: Final = "backup-passphrase"
SSH_KEY: Final = "backup-ssh-key"
RENEWALS: Final = "backup-ancestry"
"""The file with the cluster's ancestry at the last renewal of the passphrase."""
SECOND_FILES: Final = {KEY_ID: "backup-second-key-id", KEY: "backup-second-key", SSH_KEY: "backup-second-ssh-key"}
"""The second storage's own files, by the name of the first's."""

_MINIMUM_VERSIONS: Final = {15: "2.39", 16: "2.46", 17: "2.53.1", 18: "2.55", 19: "2.59.2"}
"""The oldest pgBackRest that supports each major version of PostgreSQL, from pgBackRest's release notes."""


@dataclass(frozen=True, slots=True)
class ArchiveConfig:
    """Everything that this package needs to know about its node and about one storage."""

    stanza: str
    """The cluster's name.  It is pgBackRest's stanza, unless the data directory names another."""
    place: Backup
    secrets: Mapping[str, str] = field(repr=False)
    """The content of the files that `required_secret_names` names."""
    secrets_dir: Path
    home: Path
    """The local directory for pgBackRest's locks and for temporary files."""
    data_dir: Path
    socket_dir: Path
    port: int
    uid: int
    gid: int
    pg_major: int = 15
    renewed: Ancestry = ()
    """The ancestry up to the stanza that began with the present passphrase, if that was renewed."""
    is_second: bool = False
    """Whether `place` is [backup.second].  `secrets` then has its keys, under the names of the first's."""

    @property
    def ssh_key_file(self) -> Path:
        return self.secrets_dir / (SECOND_FILES[SSH_KEY] if self.is_second else SSH_KEY)

    @property
    def section(self) -> str:
        """The table of flightmode.toml that describes `place`."""
        return "[backup.second]" if self.is_second else "[backup]"


def with_passphrase(config: ArchiveConfig, passphrase: str) -> ArchiveConfig:
    """Return the settings with another passphrase."""
    return replace(config, secrets={**config.secrets, PASSPHRASE: passphrase})


def required_secret_names(kind: BackupStorageKind) -> tuple[str, ...]:
    """Return the files in `secrets/` whose values this kind of storage needs."""
    if kind is BackupStorageKind.S3:
        return (PASSPHRASE, KEY_ID, KEY)
    return (PASSPHRASE,)


def all_secret_names(kind: BackupStorageKind) -> tuple[str, ...]:
    """Return `required_secret_names`, plus the files that pgBackRest reads itself."""
    if kind is BackupStorageKind.SFTP:
        return (*required_secret_names(kind), SSH_KEY)
    return required_secret_names(kind)


def second_secret_names(backup: Backup) -> tuple[str, ...]:
    """Return the files in `secrets/` that only the second storage needs."""
    if backup.second is None or backup.second.kind is None:
        return ()
    return tuple(SECOND_FILES[name] for name in all_secret_names(backup.second.kind) if name in SECOND_FILES)


def build_environment(config: ArchiveConfig) -> dict[str, str]:
    """Return the settings as pgBackRest's environment variables."""
    options = {
        **_build_storage_options(config),
        "repo1-path": config.place.path,
        "repo1-cipher-type": "aes-256-cbc",
        "repo1-cipher-pass": config.secrets[PASSPHRASE],
        "repo1-bundle": "y",
        # This is the highest value, so a backup only expires if a command names it (backups/rules/retention.py).
        "repo1-retention-full": "9999999",
        "compress-type": "zst",
        "compress-level": "3",
        "start-fast": "y",
        "lock-path": str(config.home / "lock"),
        "log-level-file": "off",
        "log-level-console": "off",
        "log-level-stderr": "warn",
        "pg1-path": str(config.data_dir),
        "pg1-socket-path": str(config.socket_dir),
        "pg1-port": str(config.port),
        "pg1-user": "postgres",
    }
    return {f"PGBACKREST_{name.upper().replace('-', '_')}": value for name, value in options.items()}


def _build_storage_options(config: ArchiveConfig) -> dict[str, str]:
    """Return the options that say where the storage is, and how to authenticate there."""
    place = config.place
    match place.kind:
        case BackupStorageKind.S3:
            host, _, port = place.endpoint.partition(":")
            options = {
                "repo1-type": "s3",
                "repo1-s3-bucket": place.bucket,
                "repo1-s3-endpoint": host,
                "repo1-s3-region": place.region,
                "repo1-s3-uri-style": place.uri_style,
                "repo1-s3-key": config.secrets[KEY_ID],
                "repo1-s3-key-secret": config.secrets[KEY],
            }
            if port:
                options["repo1-storage-port"] = port
            if place.ca_file is not None:
                options["repo1-storage-ca-file"] = str(place.ca_file)
            return options
        case BackupStorageKind.SFTP:
            return {
                "repo1-type": "sftp",
                "repo1-sftp-host": place.host,
                "repo1-sftp-host-port": str(place.port),
                "repo1-sftp-host-user": place.user,
                "repo1-sftp-host-key-hash-type": "sha256",
                "repo1-sftp-host-key-check-type": "fingerprint",
                "repo1-sftp-host-fingerprint": place.host_fingerprint,
                "repo1-sftp-private-key-file": str(config.ssh_key_file),
            }
        case _:
            return {"repo1-type": "posix"}


def check_version(installed: str, pg_major: int) -> None:
    """Raise ArchiveError if this pgBackRest is known to be too old for the server."""
    needed = _MINIMUM_VERSIONS.get(pg_major)
    if needed is not None and _parse_version(installed) < _parse_version(needed):
        text = (
            f"pgBackRest {installed} is too old for this PostgreSQL (PostgreSQL {pg_major} needs "
            f"{needed}): install a newer one from the apt source of your PostgreSQL"
        )
        raise ArchiveError(text, hint="apt-get install pgbackrest")


def _parse_version(version: str) -> list[int]:
    return [int(number) for number in re.findall(r"\d+", version)]
