"""Collects the files of a bundle, removes their secrets, and checks the finished archive."""

import asyncio
import io
import json
import os
import tarfile
import time
import tomllib
from collections import Counter
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

import tomlkit

from flightmode import __version__
from flightmode.errors import AlreadyThere, BundleUnsafe, FlightmodeError, PlaceUnusable, typed
from flightmode.operations.clients.requests import by_operator
from flightmode.operations.local.cluster_dir import ClusterDir, text_of
from flightmode.operations.local.node_addresses import Glance
from flightmode.operations.status import status_of
from flightmode.parts.history.bundle.known_secrets import SHORTEST, forms_of, local_secrets
from flightmode.parts.history.bundle.machines import POSTGRES_LOG, Found, collect
from flightmode.parts.history.bundle.postgres_log import without_values
from flightmode.parts.history.bundle.redact import REMOVED, redacted

MANIFEST: Final = "manifest.json"
_FOLDER: Final = "flightmode-bundle"
_NEVER: Final = (
    "the files of secrets and keys, and the database's data",
    "the logs of the application and its jobs",
    "the comments, the shell commands and the values of variables in flightmode.toml",
    "messages in PostgreSQL's log that are not known to be free of values",
)
_REMAINS: Final = (
    "addresses of machines and clients, and domains",
    "names of people, roles, databases, tables and columns",
    f"a secret of under {SHORTEST} characters, or an unknown one, if no pattern matches it",
)


@dataclass(frozen=True, slots=True)
class Packed:
    """What a bundle holds.  Nothing here has a secret."""

    path: Path
    files: tuple[str, ...]
    missing: Mapping[str, str]
    """Why a machine, a file or a part of one is not there."""
    removed: Mapping[str, int]
    """How many of each kind."""


async def pack(
    here: ClusterDir,
    tls: tuple[Path, str],
    target: Path,
    period: tuple[float, float],
    texts: Mapping[str, str],
    missing: Mapping[str, str],
) -> Packed:
    """Write a .tar.gz with `texts`, the status, and all machines' logs of the period.

    `missing` says why a text is not there.  Raises AlreadyThere, PlaceUnusable, BundleUnsafe.
    Then it has written nothing.
    """
    _check_free(target)
    found = Found(dict(texts), dict(missing), local_secrets(here))
    machines = (collect(here, name, *period) for name in here.machines)
    for each in await asyncio.gather(_status(here, tls), *machines):
        found.files |= each.files
        found.missing |= each.missing
        found.secrets |= each.secrets
    found.files["flightmode.toml"] = _settings(text_of(here.path))
    return write(found, target, *period)


async def _status(here: ClusterDir, tls: tuple[Path, str]) -> Found:
    try:
        async with by_operator(here, tls) as cluster:
            status = await status_of(Glance(here.path), cluster)
    except FlightmodeError as failure:
        return Found(missing={"status.json": failure.message})
    return Found({"status.json": json.dumps(status, indent=2)})


def _settings(text: str) -> str:
    """Return the toml without comments and shell commands, where people put secrets anyway."""
    data = tomllib.loads(text)
    app = data.get("app", {})
    for table in (app, app.get("frontend", {}), *data.get("jobs", {}).values()):
        table |= {key: REMOVED for key in ("command", "build", "migrate") if key in table}
    for table in (app.get("workers", {}), app.get("environment", {})):
        table |= dict.fromkeys(table, REMOVED)
    # An address may hold a token in any of its parts.
    app |= {
        key: REMOVED for key in ("python_mirror", "python_packages") if "/" in str(app.get(key))
    }
    parameters = data.get("postgres", {}).get("parameters", {})
    # A name with a dot is the application's own setting, or an extension's.
    parameters |= {
        key: REMOVED
        for key, value in parameters.items()
        if key.endswith(("_command", "_conninfo")) or ("." in key and isinstance(value, str))
    }
    proxy, entry = data.get("proxy", {}), data.get("entry", {})
    for pool in proxy.get("databases", {}).values():
        pool.get("settings", {}).update(dict.fromkeys(pool.get("settings", {}), REMOVED))
    for table in (proxy.get("auth_query", {}), entry, *data.get("websites", {}).values()):
        table |= {key: REMOVED for key in ("sql", "acme_email", "contains") if key in table}
    for table in (app, entry):
        paths = (key for key in ("health_path", "check_path") if "?" in table.get(key, ""))
        table |= dict.fromkeys(paths, REMOVED)
    return tomlkit.dumps(data)


def write(found: Found, target: Path, from_s: float, to_s: float) -> Packed:
    """Remove the secrets, and write the archive if none is left.  Raises like `pack`."""
    if not found.secrets:
        raise BundleUnsafe("found none of the cluster's secrets, so can't remove them from logs")
    forms, removed, files = forms_of(found.secrets), Counter[str](), dict[str, str]()
    for name, text in sorted(found.files.items()):
        is_postgres = name.endswith(f"/{POSTGRES_LOG}")
        masked = without_values(text, removed) if is_postgres else text
        is_json = name.endswith((".json", ".jsonl"))
        files[name] = redacted(
            masked, forms, removed, quotes_postgres=not is_postgres, is_json=is_json
        )
    missing = {name: redacted(why, forms, removed) for name, why in found.missing.items()}
    manifest: dict[str, Any] = {
        "flightmode": __version__,
        "from": _utc(from_s),
        "to": _utc(to_s),
        "files": list(files),
        "missing": missing,
        "removed": dict(+removed),
        "removed_is_shown_as": REMOVED,
        "never_included": _NEVER,
        "may_remain": _REMAINS,
    }
    told = redacted(json.dumps(manifest, indent=2), forms, Counter(), is_json=True)
    archive = archive_of({MANIFEST: told + "\n", **files})
    check(archive, forms)
    _save(archive, target)
    return Packed(target, tuple(files), missing, dict(+removed))


def _utc(wall_s: float) -> str:
    return datetime.fromtimestamp(wall_s, UTC).isoformat(timespec="seconds")


def archive_of(files: Mapping[str, str]) -> bytes:
    """Build the .tar.gz in memory, so that nothing unchecked reaches the disk."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w:gz", compresslevel=6) as archive:
        for name, text in files.items():
            content, member = text.encode(errors="replace"), tarfile.TarInfo(f"{_FOLDER}/{name}")
            member.size, member.mode, member.mtime = len(content), 0o600, int(time.time())
            archive.addfile(member, io.BytesIO(content))
    return buffer.getvalue()


def check(archive: bytes, forms: Collection[str]) -> None:
    """Unpack the archive, and raise BundleUnsafe if a file has a known secret."""
    wanted = [form.encode() for form in forms]
    with tarfile.open(fileobj=io.BytesIO(archive)) as opened:
        for member in opened:
            file = opened.extractfile(member)
            content = b"" if file is None else file.read()
            if any(form in content for form in wanted):
                raise BundleUnsafe(f"{member.name} still has a secret, so no bundle was written")


def _check_free(target: Path) -> None:
    if os.path.lexists(target):
        raise AlreadyThere(f"{target} already exists", hint=f"ls -l {typed(target)}")
    if not os.access(target.parent, os.W_OK):
        text = f"can't write into {target.parent}"
        raise PlaceUnusable(text, hint=f"ls -ld {typed(target.parent)}")


def _save(archive: bytes, target: Path) -> None:
    _check_free(target)
    try:
        with open(target, "xb", opener=lambda path, flags: os.open(path, flags, 0o600)) as file:
            try:
                file.write(archive)
                file.flush()
            except OSError:
                target.unlink()
                raise
    except OSError as wrong:
        text = f"can't write {target}: {wrong.strerror}"
        raise PlaceUnusable(text, hint=f"df -h {typed(target.parent)}") from None
