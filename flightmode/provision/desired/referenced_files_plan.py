"""Decides which of the files that flightmode.toml names a host gets, and where.  Pure.

A host reads a relative path below /etc/flightmode, so a file of the cluster's directory goes there.
Any other path may be a system file of the host, or hidden from its services.  Flightmode never
writes there.  It puts a copy below /etc/flightmode, and names that in the host's flightmode.toml.
"""

import hashlib
from collections.abc import Iterator
from dataclasses import replace
from pathlib import PurePosixPath
from posixpath import normpath
from typing import Any, Final

import tomlkit

from flightmode.config import Config
from flightmode.model.hosts.config_referenced_file import FileReader, NamedFile
from flightmode.model.node_users import POSTGRES_TLS, PROXY_USER
from flightmode.provision.desired.desired_state import (
    ETC,
    OWN_USER,
    PROXY,
    STEWARD,
    TOML,
    DesiredFile,
    DesiredHost,
    HostBundle,
    HostRole,
    Ownership,
)
from flightmode.provision.desired.systemd_units import PROXY_HOME

Present = frozenset[str]
"""Those of `list_paths_to_probe` at which the host has a file."""

_COPIES: Final = "files"
_TAKEN: Final = frozenset({"app", "cache", "entry", "etcd-tls", "pooler", POSTGRES_TLS, "secrets", "tls"})
"""Flightmode's own directories in /etc/flightmode."""


def with_named_files(_config: Config, host: DesiredHost, bundle: HostBundle) -> DesiredHost:
    """Note the files that a service of this host reads.  `add_file_copies` needs the host's facts."""
    reads = {
        FileReader.BACKUPS: host.role is HostRole.DATABASE,
        FileReader.STATUS_PAGE: host.role is not HostRole.APP,
        FileReader.PROXY: host.has_proxy,
    }
    # The proxy may show the node's own certificate, for example.
    ours = {file.path for file in host.files}
    named = (e for e in bundle.named if reads[e.reader] and locate_on_host(e) not in ours)
    return replace(host, named=tuple(named))


def locate_on_host(file: NamedFile) -> str:
    """Return the path that a host reads if its flightmode.toml is the operator's."""
    return normpath(PurePosixPath(ETC, file.written))


def _locate_copy(file: NamedFile) -> str:
    path = PurePosixPath(file.written)
    is_plain = not (path.is_absolute() or ".." in path.parts or "{node}" in file.written)
    is_free = _TAKEN.isdisjoint(path.parts[:1]) or path.parent == PurePosixPath("secrets")
    if is_plain and is_free:
        return locate_on_host(file)
    # With the digest, the copy of an earlier path never passes for a mistyped one.
    return f"{ETC}/{_COPIES}/{file.keys[-1]}-{hashlib.sha256(bytes(path)).hexdigest()[:12]}"


def _locate_proxy_copy(file: NamedFile) -> str:
    """A proxy with a user of its own sees its own directory in the place of `secrets`."""
    path = _locate_copy(file)
    return path.replace(ETC, PROXY_HOME, 1) if path.startswith(f"{ETC}/secrets/") else path


def _list_parent_dirs(path: str) -> list[str]:
    above = map(str, reversed(PurePosixPath(path).parents))
    return [each for each in above if each.startswith(f"{ETC}/")]


def list_paths_to_probe(host: DesiredHost) -> Iterator[str]:
    """Yield the files and directories whose state the functions below need."""
    for file in host.named:
        yield from (locate_on_host(file), _locate_copy(file))
        yield _locate_proxy_copy(file)
        yield from _list_parent_dirs(_locate_copy(file))


def _host_has_own_file(file: NamedFile, present: Present) -> bool:
    """Whether the host has a file at a path where Flightmode puts none.  That one counts."""
    return locate_on_host(file) in present - {_locate_copy(file)}


def list_missing_files(host: DesiredHost, present: Present) -> Iterator[str]:
    """List the files that the host can't get.  Each sentence continues after its name."""
    for file in host.named:
        if _host_has_own_file(file, present):
            continue
        if file.problem:
            yield f"needs the file of {file.setting_name}, but {file.problem}"
        elif file.content is None and not present & {_locate_copy(file), _locate_proxy_copy(file)}:
            yield (
                f"needs the file of {file.setting_name}, but {file.source} is not on this computer, "
                f"and {locate_on_host(file)} is not on {host.name}: add it, or correct the path"
            )


def add_file_copies(host: DesiredHost, present: Present) -> DesiredHost:
    """Add the operator's files.  One that only the host has stays as it is."""
    copied = [each for each in host.named if not _host_has_own_file(each, present)]
    if not copied:
        return host
    group = host.postgres_user or OWN_USER
    files, directories = dict[str, DesiredFile](), dict[str, Ownership]()
    # The proxy asks for a file that it shares with the steward (`proxy_files_units.py`).
    shared = {_locate_copy(each) for each in copied if each.reader is not FileReader.PROXY}
    for each in copied:
        if each.content is None:
            continue
        path, unit = _locate_copy(each), PROXY if each.reader is FileReader.PROXY else STEWARD
        user = group if path in shared else host.proxy_user
        path = _locate_proxy_copy(each) if user == PROXY_USER else path
        restarts = (*(files[path].restarts if path in files else ()), unit)
        # A key and its certificate change together.
        files[path] = DesiredFile(path, each.content, Ownership(0o600, f"{user}:{user}"), restarts, together="named")
        closed = Ownership(0o750, f"root:{group}")
        directories |= dict.fromkeys(_list_parent_dirs(path), closed)
    moved = [each for each in copied if _locate_copy(each) != locate_on_host(each)]
    others = (_point_config_at_copies(each, moved) if each.path == TOML and moved else each for each in host.files)
    # The files come first, so that flightmode.toml never names one that is not there yet.
    return replace(host, files=(*files.values(), *others), directories={**directories, **host.directories})


def _point_config_at_copies(toml: DesiredFile, moved: list[NamedFile]) -> DesiredFile:
    document = tomlkit.parse(toml.content)
    for each in moved:
        table: Any = document
        for key in each.keys[:-1]:
            table = table[key]
        table[each.keys[-1]] = _locate_copy(each).removeprefix(f"{ETC}/")
    return replace(toml, content=tomlkit.dumps(document).encode())
