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
from flightmode.errors import BundleUnsafe, DirectoryUnwritable, FilesAlreadyExist, FlightmodeError
from flightmode.operations.clients.submit_and_await_request import operator_client
from flightmode.operations.local.cluster_dir import ClusterDir, read_config_text
from flightmode.operations.local.node_addresses import QuickConfig
from flightmode.operations.status import fetch_full_status
from flightmode.parts.history.bundle.collect_logs import POSTGRES_LOG, CollectedLogs, collect_from_machine
from flightmode.parts.history.bundle.known_secrets import SHORTEST, all_encoded_forms, read_local_secrets
from flightmode.parts.history.bundle.redact import REMOVED, redact_secrets
from flightmode.parts.history.bundle.redact_postgres_log import redact_postgres_log
from flightmode.shell_template import sh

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
class BundleSummary:
    """What a bundle holds.  Nothing here has a secret."""

    path: Path
    files: tuple[str, ...]
    missing: Mapping[str, str]
    """Why a machine, a file or a part of one is not there."""
    removed: Mapping[str, int]
    """How many of each kind."""


async def create_bundle(
    cluster_dir: ClusterDir,
    tls: tuple[Path, str],
    target: Path,
    period: tuple[float, float],
    texts: Mapping[str, str],
    missing: Mapping[str, str],
) -> BundleSummary:
    """Write a .tar.gz with `texts`, the status, and all machines' logs of the period.

    `missing` says why a text is not there.  Raises AlreadyThere, PlaceUnusable, BundleUnsafe.
    Then it has written nothing.
    """
    _check_target_writable(target)
    found = CollectedLogs(dict(texts), dict(missing), read_local_secrets(cluster_dir))
    machines = (collect_from_machine(cluster_dir, name, *period) for name in cluster_dir.machines)
    for each in await asyncio.gather(_collect_status(cluster_dir, tls), *machines):
        found.files |= each.files
        found.missing |= each.missing
        found.secrets |= each.secrets
    found.files["flightmode.toml"] = _sanitize_toml(read_config_text(cluster_dir.path))
    return redact_and_write(found, target, *period)


async def _collect_status(cluster_dir: ClusterDir, tls: tuple[Path, str]) -> CollectedLogs:
    try:
        async with operator_client(cluster_dir, tls) as cluster:
            status = await fetch_full_status(QuickConfig(cluster_dir.path), cluster)
    except FlightmodeError as failure:
        return CollectedLogs(missing={"status.json": failure.message})
    return CollectedLogs({"status.json": json.dumps(status, indent=2)})


def _sanitize_toml(text: str) -> str:
    """Return the toml without comments and shell commands, where people put secrets anyway."""
    data = tomllib.loads(text)
    app = data.get("app", {})
    for table in (app, app.get("frontend", {}), *data.get("jobs", {}).values()):
        table |= {key: REMOVED for key in ("command", "build", "migrate") if key in table}
    for table in (app.get("workers", {}), app.get("environment", {})):
        table |= dict.fromkeys(table, REMOVED)
    # A build's arguments may hold a token.
    image = app.get("image", {})
    image |= {key: REMOVED for key in ("options", "entrypoint") if key in image}
    # An address may hold a token in any of its parts.
    app |= {key: REMOVED for key in ("python_mirror", "python_packages") if "/" in str(app.get(key))}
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


def redact_and_write(found: CollectedLogs, target: Path, from_s: float, to_s: float) -> BundleSummary:
    """Remove the secrets, and write the archive if none is left.  Raises like `create_bundle`."""
    if not found.secrets:
        raise BundleUnsafe("found none of the cluster's secrets, so can't remove them from logs")
    forms, removed, files = all_encoded_forms(found.secrets), Counter[str](), dict[str, str]()
    for name, text in sorted(found.files.items()):
        is_postgres = name.endswith(f"/{POSTGRES_LOG}")
        masked = redact_postgres_log(text, removed) if is_postgres else text
        is_json = name.endswith((".json", ".jsonl"))
        files[name] = redact_secrets(masked, forms, removed, quotes_postgres=not is_postgres, is_json=is_json)
    missing = {name: redact_secrets(why, forms, removed) for name, why in found.missing.items()}
    manifest: dict[str, Any] = {
        "flightmode": __version__,
        "from": _format_utc(from_s),
        "to": _format_utc(to_s),
        "files": list(files),
        "missing": missing,
        "removed": dict(+removed),
        "removed_is_shown_as": REMOVED,
        "never_included": _NEVER,
        "may_remain": _REMAINS,
    }
    told = redact_secrets(json.dumps(manifest, indent=2), forms, Counter(), is_json=True)
    archive = build_archive({MANIFEST: told + "\n", **files})
    check_no_secrets(archive, forms)
    _save_archive(archive, target)
    return BundleSummary(target, tuple(files), missing, dict(+removed))


def _format_utc(wall_s: float) -> str:
    return datetime.fromtimestamp(wall_s, UTC).isoformat(timespec="seconds")


def build_archive(files: Mapping[str, str]) -> bytes:
    """Build the .tar.gz in memory, so that nothing unchecked reaches the disk."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w:gz", compresslevel=6) as archive:
        for name, text in files.items():
            content, member = text.encode(errors="replace"), tarfile.TarInfo(f"{_FOLDER}/{name}")
            member.size, member.mode, member.mtime = len(content), 0o600, int(time.time())
            archive.addfile(member, io.BytesIO(content))
    return buffer.getvalue()


def check_no_secrets(archive: bytes, forms: Collection[str]) -> None:
    """Unpack the archive, and raise BundleUnsafe if a file has a known secret."""
    wanted = [form.encode() for form in forms]
    with tarfile.open(fileobj=io.BytesIO(archive)) as opened:
        for member in opened:
            file = opened.extractfile(member)
            content = b"" if file is None else file.read()
            if any(form in content for form in wanted):
                raise BundleUnsafe(f"{member.name} still has a secret, so no bundle was written")


def _check_target_writable(target: Path) -> None:
    if os.path.lexists(target):
        raise FilesAlreadyExist(f"{target} already exists", hint=sh(t"ls -l {target}"))
    if not os.access(target.parent, os.W_OK):
        text = f"can't write into {target.parent}"
        raise DirectoryUnwritable(text, hint=sh(t"ls -ld {target.parent}"))


def _save_archive(archive: bytes, target: Path) -> None:
    _check_target_writable(target)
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
        raise DirectoryUnwritable(text, hint=sh(t"df -h {target.parent}")) from None
