"""The checks of `flightmode check`, one function each.  They change nothing."""

import asyncio
import os
import shutil
import socket
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Final, Literal

from flightmode.backup.protection import judge_protection
from flightmode.config.units import unreadable
from flightmode.daemon.factories import archive_config
from flightmode.daemon.fence import find_fence
from flightmode.errors import ConfigInvalid, FlightmodeError, typed
from flightmode.model.archive import Trial
from flightmode.model.member import NodeKind
from flightmode.model.plural import counted
from flightmode.model.protection import Destroyable, describe_verdict
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.pki import SECRETS, check_certificate, read_secret
from flightmode.pki.order_keys import read_order_keys
from flightmode.pki.passwords import API_TOKEN
from flightmode.postgres.conf import dry_run as trial
from flightmode.postgres.system.bin_dir import find_bin_dir
from flightmode.postgres.system.os_user import system_user
from flightmode.process.file_rights import limit_command
from flightmode.process.guarded_path import GuardedPath
from flightmode.process.landlock import has_landlock
from flightmode.process.node_group import find_node_group
from flightmode.provision.node_secrets import withheld_from
from flightmode.provision.parameter_check import question
from flightmode.repository.pgbackrest import PgBackRest
from flightmode.repository.port import Archive
from flightmode.repository.program import installed
from flightmode.repository.versions import check_version

_STORAGE_S: Final = 20.0

Level = Literal["ok", "warning", "error"]


@dataclass(frozen=True, slots=True)
class Finding:
    """The result of one check."""

    level: Level
    what: str
    hint: str | None = None


Look = Callable[[ClusterDir, str], Iterator[Finding]]


def certificates(place: ClusterDir, node: str) -> Iterator[Finding]:
    """Check the node's certificate, key and CA."""
    directory = place.locations(node).tls_dir
    try:
        standing = check_certificate(directory, "node")
    except FlightmodeError as wrong:
        yield _wrong(wrong)
        return
    days = counted(standing.days_left, "day")
    if standing.name != node:
        text = f"the certificate in {directory} belongs to {standing.name}, but this node is {node}"
        yield Finding("error", text, "flightmode init --help")
    elif standing.ends_soon:
        text = f"the certificate of {node} expires in {days}"
        yield Finding("warning", text, "flightmode certs renew")
    else:
        yield Finding("ok", f"the certificate of {node} is valid for {days}")


def passwords(place: ClusterDir, node: str) -> Iterator[Finding]:
    """Check that the secrets exist and are private."""
    directory = place.locations(node).secrets_dir
    withheld = withheld_from(place.config.nodes[node].kind)
    known = (*SECRETS, API_TOKEN) if place.config.api.asks_for_token else SECRETS
    needed, wrong = [name for name in known if name not in withheld], []
    readers = [partial(read_secret, directory, name) for name in needed]
    for read in (*readers, *(() if withheld else (partial(read_order_keys, directory),))):
        try:
            read()
        except FlightmodeError as failure:
            wrong.append(_wrong(failure))
    yield from wrong
    if not wrong:
        yield Finding("ok", f"all {counted(len(needed), 'secret')} exist and are private")
    # `os.path.exists` is false where this user may not look, which is reported above.
    if needless := [name for name in withheld if os.path.exists(directory / name)]:
        text = f"a witness does not need these secrets in {directory}: {', '.join(needless)}"
        yield Finding("warning", text, "flightmode provision")
    if not withheld and find_node_group() is not None and not has_landlock():
        text = "this kernel has no Landlock, so a restored server could read the node's secrets"
        yield Finding("warning", text, "cat /sys/kernel/security/lsm")


def programs(place: ClusterDir, node: str) -> Iterator[Finding]:
    """Check that the fence and the right major version of PostgreSQL are installed."""
    if place.config.nodes[node].kind is NodeKind.WITNESS:
        return
    try:
        yield Finding("ok", f"the fence is installed at {find_fence()}")
    except FlightmodeError as wrong:
        yield _wrong(wrong)
    major = place.config.cluster.postgres_major
    try:
        bin_dir = find_bin_dir(place.config.postgres.bin_dir, major)
    except ConfigInvalid as wrong:
        yield from (Finding("error", each, wrong.hint_text) for each in wrong.problems)
    else:
        yield Finding("ok", f"PostgreSQL {major} is in {bin_dir}")


def amounts(place: ClusterDir) -> Iterator[Finding]:
    """Find setting values that PostgreSQL can't parse.

    PostgreSQL checks the rest on each machine.
    """
    for name, value in place.config.postgres.parameters.items():
        wrong = unreadable(name, value)
        if wrong is not None:
            text = f"postgres.parameters.{name}: {value!r} is {wrong}"
            yield Finding("error", text, f"sensible-editor {typed(place.path)}")


def parameters(place: ClusterDir, node: str) -> Iterator[Finding]:
    """Check that this machine's PostgreSQL would start with its settings."""
    config, edit = place.config, f"sensible-editor {typed(place.path)}"
    if config.nodes[node].kind is NodeKind.WITNESS:
        return
    try:
        bin_dir = find_bin_dir(config.postgres.bin_dir, config.cluster.postgres_major)
        owner = system_user(config.postgres.user)
        asked = question(config, str(place.locations(node).data_dir))
        asked["program"] = str(bin_dir / "postgres")
        user = (owner.pw_uid, owner.pw_gid) if os.geteuid() == 0 else None
        with limit_command(owner.pw_uid, owner.pw_gid):
            found = trial.complaints(asked, user=user, path_type=GuardedPath)
    except ConfigInvalid:
        # Other checks already report the missing programs or user.
        return
    except PermissionError:
        text = "not root: skipped the check that PostgreSQL would run with its settings"
        yield Finding("warning", text, "sudo flightmode check")
        return
    except (trial.Silent, OSError) as silent:
        yield Finding("warning", f"PostgreSQL could not check its settings: {silent}", edit)
        return
    yield from (Finding("error", f"[postgres.parameters]: {each}", edit) for each in found)
    if not found:
        yield Finding("ok", "PostgreSQL would run with its settings")


def user(place: ClusterDir, node: str) -> Iterator[Finding]:
    """Check the system user that PostgreSQL runs as."""
    if place.config.nodes[node].kind is NodeKind.WITNESS:
        return
    name = place.config.postgres.user
    try:
        entry = system_user(name)
    except ConfigInvalid as wrong:
        yield from (Finding("error", each, wrong.hint_text) for each in wrong.problems)
        return
    if entry.pw_uid == 0:
        text = f"the user {name!r} is root; PostgreSQL never runs as root"
        yield Finding("error", text, f"sensible-editor {typed(place.path)}")
    else:
        yield Finding("ok", f"PostgreSQL runs as {name}")


def directories(place: ClusterDir, node: str) -> Iterator[Finding]:
    """Check the data directory's mode, and the free space of its parent,
    which also holds old copies."""
    if place.config.nodes[node].kind is NodeKind.WITNESS:
        return
    parent = place.locations(node).data_dir.parent
    if not parent.is_dir():
        yield Finding("error", f"{parent} does not exist", f"mkdir -p {typed(parent)}")
        return
    free = shutil.disk_usage(parent)
    part = free.free / free.total
    level: Level = "ok" if part > 0.2 else "warning"
    yield Finding(level, f"{parent}: {part:.0%} of the disk is free", f"df -h {typed(parent)}")
    data_dir = place.locations(node).data_dir
    if data_dir.is_dir() and data_dir.stat().st_mode & 0o077:
        text = f"{data_dir} is accessible to other users: PostgreSQL would not start"
        yield Finding("error", text, f"chmod 700 {typed(data_dir)}")


def names(place: ClusterDir, node: str) -> Iterator[Finding]:
    """Check that every node's host name resolves."""
    for name, each in place.config.nodes.items():
        try:
            socket.getaddrinfo(each.host, each.api_port)
        except OSError as wrong:
            text = f"can't resolve {each.host}, the host of {name}: {wrong.strerror}"
            yield Finding("error", text, f"getent hosts {each.host}")


def address(place: ClusterDir, node: str) -> Iterator[Finding]:
    """Check that this machine has the node's address."""
    host = place.config.nodes[node].host
    try:
        with socket.create_server((host, 0), family=_family(host)):
            yield Finding("ok", f"this machine has the address {host}")
    except OSError as wrong:
        text = f"this machine can't listen on {host}: {wrong.strerror}"
        yield Finding("error", text, "ip address")


def _family(host: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in host else socket.AF_INET


def privileges(place: ClusterDir, node: str) -> Iterator[Finding]:
    """Check what the fence needs: root, the watchdog device and nft."""
    wants = place.config.fence
    if os.geteuid() != 0 and (wants.cgroup or wants.nft or wants.watchdog):
        text = "not root: skipped the fence checks that need root"
        yield Finding("warning", text, "sudo flightmode check")
    if wants.watchdog is not None and not wants.watchdog.exists():
        text = f"there is no {wants.watchdog} on this machine"
        yield Finding("error", text, "modprobe softdog")
    if wants.nft and shutil.which("nft") is None:
        yield Finding("error", "nft is not installed", "apt-get install nftables")


def backups(place: ClusterDir, node: str) -> Iterator[Finding]:
    """Check that the storage can be written and read, and that the passphrase opens the backups."""
    wanted = place.config.backup.kind is not None
    if not wanted or place.config.nodes[node].kind is NodeKind.WITNESS:
        return
    try:
        archive = PgBackRest(archive_config(place.config, node), answer_s=_STORAGE_S)
        count, trial = asyncio.run(_tried(archive, place.config.cluster.postgres_major))
    except FlightmodeError as wrong:
        yield _wrong(wrong)
        return
    yield Finding("ok", f"the backup storage can be written and read; backups: {count}")
    yield from about_key(trial)


async def _tried(archive: Archive, pg_major: int) -> tuple[int, Trial]:
    count = len((await archive.contents()).backups)
    check_version(await installed(), pg_major)
    return count, await archive.try_out()


def about_key(trial: Trial) -> Iterator[Finding]:
    """Report what the storage key can destroy.  Every database node has it, so it may be stolen."""
    if not trial.deletes:
        text = "the storage key can't delete backups: old backups stay forever and cost money"
        yield Finding("warning", text)
    if trial.protection is not None:
        answer, reason = judge_protection(trial.protection, time.time())
        text = describe_verdict(answer, reason)
        if answer is Destroyable.NO:
            yield Finding("ok", text)
        else:
            yield Finding("warning", text, "flightmode explain protect-the-backups")


def _wrong(failure: FlightmodeError) -> Finding:
    return Finding("error", failure.message, failure.hint_text)


LOOKS: Final[tuple[Look, ...]] = (
    certificates,
    passwords,
    programs,
    parameters,
    user,
    directories,
    names,
    address,
    privileges,
    backups,
)


def look_around(place: ClusterDir, node: str) -> list[Finding]:
    """Run all checks in order."""
    return [finding for look in LOOKS for finding in look(place, node)]
