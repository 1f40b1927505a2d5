"""How to reach a cluster's nodes, read from flightmode.toml without judging the rest of it.

Why: whoever looks at a cluster waits for that, and all settings take longer to load than the nodes
to answer.  And a look works while somebody edits the file.
"""

import os
import tomllib
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Protocol

from flightmode.model.contact import API_PORT, SSH_PORT, SSH_USER, TLS_DIRECTORY, Contact, ssh_login
from flightmode.operations.local.config_file import DEFAULT_CONFIG, certificate_in, known, text_of

__all__ = ["DEFAULT_CONFIG", "Glance", "Reach"]


class Reach(Protocol):
    """What is needed to ask the nodes of a cluster."""

    @property
    def path(self) -> Path:
        """Of flightmode.toml."""

    @property
    def contacts(self) -> Mapping[str, Contact]:
        """By the nodes' names."""

    def login(self, host: str) -> str:
        """What a person types after `ssh` to get there."""


class Glance:
    """The cluster of a flightmode.toml, as far as a look at it needs."""

    def __init__(self, path: Path) -> None:
        """Raises ConfigMissing; and ConfigInvalid, where it does not say how to reach the nodes."""
        self.path = path
        try:
            data = tomllib.loads(text_of(path))
            self.contacts: Mapping[str, Contact] = {
                name: _contact(node) for name, node in data["nodes"].items()
            }
            self.makes_backups = "kind" in data.get("backup", {})
            self.calls_people = bool(data.get("people"))
            directory = Path(data.get("tls", {}).get("directory", TLS_DIRECTORY))
            self._tls = None if "{" in str(directory) else path.absolute().parent / directory
            self._login = _login(data.get("provision", {}), Path(os.path.abspath(path)).parent)
        except (ValueError, LookupError, TypeError, AttributeError, RecursionError):
            whole = self._whole()
            self.contacts, self._tls, self._login = whole.contacts, None, whole.login
            self.makes_backups = whole.config.backup.kind is not None
            self.calls_people = bool(whole.config.people)

    def _whole(self) -> Any:
        """All that the file says.  Raises ConfigInvalid."""
        from flightmode.operations.local.cluster_dir import place

        return place(self.path)

    def login(self, host: str) -> str:
        return self._login(host)

    def known(self, name: str) -> str:
        """The name, if there is such a node.  Raises NodeUnnamed."""
        return known(name, self.contacts)

    def tls(self, given: Path | None, node: str | None) -> tuple[Path, str]:
        """As `ClusterDir.tls`."""
        if given is None and self._tls is None:
            found: tuple[Path, str] = self._whole().tls(None, node)
            return found
        return certificate_in(given, self._tls or Path(), self.path)


def _contact(node: Mapping[str, Any]) -> Contact:
    """Raises LookupError, TypeError."""
    host, port = node["host"], node.get("api_port", API_PORT)
    if not isinstance(host, str) or not isinstance(port, int):
        raise TypeError(node)
    return Contact(host, port)


def _login(provision: Mapping[str, Any], base: Path) -> Callable[[str], str]:
    """Raises TypeError."""
    user, port = provision.get("ssh_user", SSH_USER), provision.get("ssh_port", SSH_PORT)
    key = base / provision["ssh_key"] if "ssh_key" in provision else None
    return lambda host: ssh_login(host, user, port, key)
