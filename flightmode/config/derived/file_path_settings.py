"""Says for each path in flightmode.toml which machine it is meant for.

A test fails for a path setting that no list here names.  `*` stands for the name of a table.
"""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Final

from flightmode.config.backup import BackupStorageKind
from flightmode.config.schema import Config
from flightmode.model.hosts.config_referenced_file import FileReader

ON_THE_OPERATOR_S_MACHINE: Final = frozenset(
    {
        "provision.ssh_key",
        "app.project",
        # The hosts get their content in files of Flightmode's own.
        "app.secrets_file",
        "app.staging.secrets_file",
        "entry.maintenance_page",
    }
)
ON_THE_HOSTS: Final = frozenset(
    {
        "postgres.data_dir",
        "postgres.bin_dir",
        "postgres.socket_dir",
        "tls.directory",
        "secrets.directory",
        "paths.run_dir",
        "paths.state_dir",
        "fence.watchdog",
        "proxy.socket_dir",
    }
)
"""Directories and devices.  There is nothing to copy."""


@dataclass(frozen=True, slots=True)
class FileUse:
    """The reader of a file, and its content: certificates, or else a secret."""

    reader: FileReader
    has_certificates: bool = False
    is_used: Callable[[Config], bool] = lambda _: True


COPIED_TO_THE_HOSTS: Final[Mapping[str, FileUse]] = {
    "backup.ca_file": FileUse(
        FileReader.BACKUPS, has_certificates=True, is_used=lambda config: config.backup.kind is BackupStorageKind.S3
    ),
    "backup.second.ca_file": FileUse(
        FileReader.BACKUPS,
        has_certificates=True,
        is_used=lambda config: config.backup.second is not None and config.backup.second.kind is BackupStorageKind.S3,
    ),
    "status_page.ca_file": FileUse(
        FileReader.STATUS_PAGE, has_certificates=True, is_used=lambda config: bool(config.status_page.bucket)
    ),
    "proxy.tls_cert": FileUse(FileReader.PROXY, has_certificates=True),
    "proxy.tls_client_ca": FileUse(FileReader.PROXY, has_certificates=True),
    "proxy.tls_key": FileUse(FileReader.PROXY),
    "proxy.users_file": FileUse(FileReader.PROXY),
    "proxy.auth_query.secret_file": FileUse(FileReader.PROXY),
    "proxy.databases.*.secret_file": FileUse(FileReader.PROXY),
}


def find_settings(table: Any, pattern: str) -> Iterator[tuple[tuple[str, ...], str]]:
    """Yield the keys and the text of each setting of parsed TOML that matches the pattern."""
    first, _, rest = pattern.partition(".")
    for key in table if first == "*" else table.keys() & {first}:
        if not rest:
            yield (key,), table[key]
        else:
            yield from (((key, *keys), text) for keys, text in find_settings(table[key], rest))
