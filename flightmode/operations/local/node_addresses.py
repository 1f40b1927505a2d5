"""Reads the nodes' addresses from flightmode.toml, without validating the rest.

Loading all settings takes longer than the nodes need to answer, and the operator is waiting.  It
also keeps `status` working while somebody edits the file.
"""

import os
import tomllib
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol

from flightmode.model.hosts.api_and_ssh_address import (
    API_PORT,
    TLS_DIRECTORY,
    NodeContact,
)
from flightmode.model.hosts.machine_login import list_machine_tables, split_logins_from_hosts
from flightmode.model.text.pasted_values import clean_settings
from flightmode.operations.local.config_file import DEFAULT_CONFIG, locate_operator_cert, read_config_text, require_node
from flightmode.operations.local.logins import format_ssh_arguments

if TYPE_CHECKING:
    from flightmode.operations.local.cluster_dir import ClusterDir

__all__ = ["DEFAULT_CONFIG", "NodeContacts", "QuickConfig"]
_PACE = ("archive_every_s", "every_hours", "rehearse_every_days")


class NodeContacts(Protocol):
    """What is needed to ask the nodes of a cluster."""

    @property
    def path(self) -> Path:
        """The path of flightmode.toml."""

    @property
    def contacts(self) -> Mapping[str, NodeContact]:
        """The API address of each node, by name."""

    def ssh_arguments(self, host: str) -> str:
        """Return the `ssh` arguments for that host."""


class QuickConfig:
    """The parts of flightmode.toml that read-only commands need."""

    def __init__(self, path: Path) -> None:
        """Read the file.

        Raises ConfigMissing, or ConfigInvalid if it lacks the nodes' addresses.
        """
        self.path = path
        try:
            data = tomllib.loads(read_config_text(path))
            clean_settings(data)
            split_logins_from_hosts(data)
            self.contacts: Mapping[str, NodeContact] = {
                name: _parse_api_address(node) for name, node in data["nodes"].items()
            }
            self.makes_backups = "kind" in data.get("backup", {})
            self.requires_backups = data.get("backup", {}).get("required") is not False
            self.backup_pace = {key: float(data["backup"][key]) for key in _PACE if key in data.get("backup", {})}
            self.calls_people = bool(data.get("people"))
            self.jobs: tuple[str, ...] = tuple(data.get("jobs", {}).keys())
            self.tables = {name for name, table in data.items() if table}
            directory = Path(data.get("tls", {}).get("directory", TLS_DIRECTORY))
            self._tls = None if "{" in str(directory) else path.absolute().parent / directory
            self._login = _make_ssh_arguments(data, Path(os.path.abspath(path)).parent)
        except ValueError, LookupError, TypeError, AttributeError, RecursionError:
            whole = self._load_full_config()
            self.contacts, self._tls, self._login = whole.contacts, None, whole.ssh_arguments
            self.makes_backups = whole.config.backup.kind is not None
            self.requires_backups = whole.config.backup.required
            self.backup_pace = {key: getattr(whole.config.backup, key) for key in _PACE}
            self.calls_people = bool(whole.config.people)
            self.jobs, self.tables = tuple(whole.config.jobs), whole.config.model_fields_set

    def _load_full_config(self) -> ClusterDir:
        """Parse and validate the whole file.  Raises ConfigInvalid."""
        from flightmode.operations.local.cluster_dir import load_cluster_dir

        return load_cluster_dir(self.path)

    def ssh_arguments(self, host: str) -> str:
        return self._login(host)

    def require_node(self, name: str) -> str:
        """Return the name if there is such a node.  Raises NodeUnnamed."""
        return require_node(name, self.contacts)

    def find_operator_cert(self, given: Path | None, node: str | None) -> tuple[Path, str]:
        """Return the directory and the file stem of the operator's certificate."""
        if given is None and self._tls is None:
            return self._load_full_config().find_operator_cert(None, node)
        return locate_operator_cert(given, self._tls or Path(), self.path)


def _parse_api_address(node: Mapping[str, Any]) -> NodeContact:
    """Parse a node's API address.  Raises LookupError, TypeError."""
    host, port = node["host"], node.get("api_port", API_PORT)
    if not isinstance(host, str) or not isinstance(port, int):
        raise TypeError(node)
    return NodeContact(host, port)


def _make_ssh_arguments(data: Mapping[str, Any], base: Path) -> Callable[[str], str]:
    """Return a function that gives the `ssh` arguments for a host.  Raises TypeError."""
    machines, provision = dict(list_machine_tables(data)), {**data.get("provision", {})}
    texts = (provision.get("ssh_key", ""), *(each.get("ssh_alias", "") for each in machines.values()))
    if not all(isinstance(each, str) for each in texts):
        raise TypeError(texts)
    return lambda host: format_ssh_arguments(host, machines, provision, base)
