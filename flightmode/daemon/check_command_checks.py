"""The checks of `flightmode check`, one function each.  They change nothing.  An alarm fails the command."""

import asyncio
import os
import shutil
import socket
import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from typing import Final

from flightmode.backups.pgbackrest.commands import installed_version
from flightmode.backups.pgbackrest.repository import PgBackRest
from flightmode.backups.pgbackrest.settings import ArchiveConfig, check_version
from flightmode.backups.port import BackupArchive
from flightmode.backups.rules.reports import judge_protection
from flightmode.config import Config
from flightmode.config.rules.parameter_units import unit_value_problem
from flightmode.daemon.factories import archive_config, second_archive_config
from flightmode.daemon.fence_launcher import find_fence_binary
from flightmode.errors import ConfigInvalid, FlightmodeError
from flightmode.health.expiry_checks import judge_certificate
from flightmode.health.finding import Finding, Level, advise, alarm, confirm
from flightmode.health.flight_advice import advise_on_old_versions, judge_key_risk
from flightmode.health.node_checks import judge_free_space
from flightmode.model.backups.backup_archive import StorageTrial
from flightmode.model.cluster.member import NodeKind
from flightmode.model.text.plural import format_count
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.path_exists import path_exists
from flightmode.pki import SECRETS, check_certificate, read_secret
from flightmode.pki.passwords import API_TOKEN
from flightmode.pki.signing_keys import read_order_keys
from flightmode.postgres.conf import dry_run as trial
from flightmode.postgres.system.bin_dir import find_bin_dir
from flightmode.postgres.system.os_user import look_up_system_user
from flightmode.process.drop_root_file_rights import limit_writes_to_user
from flightmode.process.landlock import has_landlock
from flightmode.process.secrets_unix_group import find_node_group
from flightmode.process.symlink_safe_path import GuardedPath
from flightmode.provision.checks.postgres_settings_check import build_dry_run
from flightmode.provision.credentials.distribute_node_secrets import list_withheld_secrets
from flightmode.shell_template import sh

_STORAGE_S: Final = 20.0

Look = Callable[[ClusterDir, str], Iterator[Finding]]


def check_certificates(place: ClusterDir, node: str) -> Iterator[Finding]:
    """Check the node's certificate, key and CA."""
    directory = place.node_locations(node).tls_dir
    try:
        standing = check_certificate(directory, "node")
    except FlightmodeError as wrong:
        yield alarm(wrong.message, wrong.hint_text)
        return
    days = format_count(standing.days_left, "day")
    if standing.name != node:
        text = f"the certificate in {directory} belongs to {standing.name}, but this node is {node}"
        yield alarm(text, "flightmode init --help")
    elif (found := judge_certificate(node, standing.expires_wall_s, time.time())).is_concern:
        yield found
    else:
        yield confirm(f"the certificate of {node} is valid for {days}")


def check_secrets(place: ClusterDir, node: str) -> Iterator[Finding]:
    """Check that the secrets exist and are private."""
    directory = place.node_locations(node).secrets_dir
    withheld = list_withheld_secrets(place.config.nodes[node].kind)
    known = (*SECRETS, API_TOKEN) if place.config.api.token else SECRETS
    needed, wrong = [name for name in known if name not in withheld], []
    readers = [partial(read_secret, directory, name) for name in needed]
    for read in (*readers, *(() if withheld else (partial(read_order_keys, directory),))):
        try:
            read()
        except FlightmodeError as failure:
            wrong.append(alarm(failure.message, failure.hint_text))
    yield from wrong
    if not wrong:
        yield confirm(f"all {format_count(len(needed), 'secret')} exist and are private")
    # `os.path.exists` is false where this user may not look, which is reported above.
    if needless := [name for name in withheld if os.path.exists(directory / name)]:
        text = f"a witness does not need these secrets in {directory}: {', '.join(needless)}"
        yield advise(text, "flightmode provision")
    if not withheld and find_node_group() is not None and not has_landlock():
        text = "this kernel has no Landlock, so a restored server could read the node's secrets"
        yield advise(text, "cat /sys/kernel/security/lsm")


def check_programs(place: ClusterDir, node: str) -> Iterator[Finding]:
    """Check that the fence and the right major version of PostgreSQL are installed."""
    if place.config.nodes[node].kind is NodeKind.WITNESS:
        return
    try:
        yield confirm(f"the fence is installed at {find_fence_binary()}")
    except FlightmodeError as wrong:
        yield alarm(wrong.message, wrong.hint_text)
    major = place.config.cluster.postgres_major
    try:
        bin_dir = find_bin_dir(place.config.postgres.bin_dir, major)
    except ConfigInvalid as wrong:
        yield from (alarm(each, wrong.hint_text) for each in wrong.problems)
    else:
        yield confirm(f"PostgreSQL {major} is in {bin_dir}")


def check_setting_values(place: ClusterDir) -> Iterator[Finding]:
    """Find setting values that PostgreSQL can't parse.

    PostgreSQL checks the rest on each machine.
    """
    for name, value in place.config.postgres.parameters.items():
        wrong = unit_value_problem(name, value)
        if wrong is not None:
            text = f"postgres.parameters.{name}: {value!r} is {wrong}"
            yield alarm(text, sh(t"sensible-editor {place.path}"))


def check_postgres_starts(place: ClusterDir, node: str) -> Iterator[Finding]:
    """Check that this machine's PostgreSQL would start with its settings."""
    config, edit = place.config, sh(t"sensible-editor {place.path}")
    if config.nodes[node].kind is NodeKind.WITNESS:
        return
    try:
        bin_dir = find_bin_dir(config.postgres.bin_dir, config.cluster.postgres_major)
        owner = look_up_system_user(config.postgres.user)
        asked = build_dry_run(config, str(place.node_locations(node).data_dir))
        asked["program"] = str(bin_dir / "postgres")
        user = (owner.pw_uid, owner.pw_gid) if os.geteuid() == 0 else None
        with limit_writes_to_user(owner.pw_uid, owner.pw_gid):
            found = trial.complaints(asked, user=user, path_type=GuardedPath)
    except ConfigInvalid:
        # Other checks already report the missing programs or user.
        return
    except PermissionError:
        text = "not root: skipped the check that PostgreSQL would run with its settings"
        yield advise(text, "sudo flightmode check")
        return
    except (trial.Silent, OSError) as silent:
        yield advise(f"PostgreSQL could not check its settings: {silent}", edit)
        return
    yield from (alarm(f"[postgres.parameters]: {each}", edit) for each in found)
    if not found:
        yield confirm("PostgreSQL would run with its settings")


def check_system_user(place: ClusterDir, node: str) -> Iterator[Finding]:
    """Check the system user that PostgreSQL runs as."""
    if place.config.nodes[node].kind is NodeKind.WITNESS:
        return
    name = place.config.postgres.user
    try:
        entry = look_up_system_user(name)
    except ConfigInvalid as wrong:
        yield from (alarm(each, wrong.hint_text) for each in wrong.problems)
        return
    if entry.pw_uid == 0:
        text = f"the user {name!r} is root; PostgreSQL never runs as root"
        yield alarm(text, sh(t"sensible-editor {place.path}"))
    else:
        yield confirm(f"PostgreSQL runs as {name}")


def check_data_directory(place: ClusterDir, node: str) -> Iterator[Finding]:
    """Check the data directory's mode, and the free space of its parent,
    which also holds old copies."""
    if place.config.nodes[node].kind is NodeKind.WITNESS:
        return
    parent = place.node_locations(node).data_dir.parent
    if not parent.is_dir():
        yield alarm(f"{parent} does not exist", sh(t"mkdir -p {parent}"))
        return
    free = shutil.disk_usage(parent)
    found = judge_free_space(node, free.free / free.total)
    # A node with a nearly full disk can still start, so the command does not fail.
    level = Level.WARNING if found.is_concern else Level.OK
    yield replace(found, level=level, what=f"{parent}: {found.what}", remedy=sh(t"df -h {parent}"))
    data_dir = place.node_locations(node).data_dir
    if data_dir.is_dir() and data_dir.stat().st_mode & 0o077:
        text = f"{data_dir} is accessible to other users: PostgreSQL would not start"
        yield alarm(text, sh(t"chmod 700 {data_dir}"))


def check_hosts_resolve(place: ClusterDir, node: str) -> Iterator[Finding]:
    """Check that every node's host name resolves."""
    for name, each in place.config.nodes.items():
        try:
            socket.getaddrinfo(each.host, each.api_port)
        except OSError as wrong:
            text = f"can't resolve {each.host}, the host of {name}: {wrong.strerror}"
            yield alarm(text, f"getent hosts {each.host}")


def check_own_address(place: ClusterDir, node: str) -> Iterator[Finding]:
    """Check that this machine has the node's address."""
    host = place.config.nodes[node].host
    try:
        with socket.create_server((host, 0), family=_address_family(host)):
            yield confirm(f"this machine has the address {host}")
    except OSError as wrong:
        text = f"this machine can't listen on {host}: {wrong.strerror}"
        yield alarm(text, "ip address")


def _address_family(host: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in host else socket.AF_INET


def check_fence_privileges(place: ClusterDir, node: str) -> Iterator[Finding]:
    """Check what the fence needs: root, the watchdog device and nft."""
    wants = place.config.fence
    if os.geteuid() != 0 and (wants.cgroup or wants.nft or wants.watchdog):
        text = "not root: skipped the fence checks that need root"
        yield advise(text, "sudo flightmode check")
    if wants.watchdog is not None and not path_exists(wants.watchdog):
        text = f"there is no {wants.watchdog} on this machine"
        yield alarm(text, "modprobe softdog")
    if wants.nft and shutil.which("nft") is None:
        yield alarm("nft is not installed", "apt-get install nftables")


def check_backup_storage(place: ClusterDir, node: str) -> Iterator[Finding]:
    """Check that the storage can be written and read, and that the passphrase opens the backups."""
    wanted = place.config.backup.kind is not None
    if not wanted or place.config.nodes[node].kind is NodeKind.WITNESS:
        return
    yield from _check_one_storage(place, node, archive_config)
    for result in _check_one_storage(place, node, second_archive_config):
        yield replace(result, what=f"[backup.second]: {result.what}")


def _check_one_storage(
    place: ClusterDir, node: str, build: Callable[[Config, str], ArchiveConfig | None]
) -> Iterator[Finding]:
    try:
        if (storage := build(place.config, node)) is None:
            return
        archive = PgBackRest(storage, answer_s=_STORAGE_S)
        count, trial = asyncio.run(_probe_backup_storage(archive, place.config.cluster.postgres_major))
    except FlightmodeError as wrong:
        yield alarm(wrong.message, wrong.hint_text)
        return
    yield confirm(f"the backup storage can be written and read; backups: {count}")
    yield from check_storage_key_rights(trial)


async def _probe_backup_storage(archive: BackupArchive, pg_major: int) -> tuple[int, StorageTrial]:
    count = len((await archive.read_contents()).usable_backups)
    check_version(await installed_version(), pg_major)
    return count, await archive.check_read_write()


def check_storage_key_rights(trial: StorageTrial) -> Iterator[Finding]:
    """Report what the storage key can destroy.  Every database node has it, so it may be stolen."""
    if not trial.deletes:
        text = "the storage key can't delete backups: old backups stay forever and cost money"
        yield advise(text)
    if trial.protection is not None:
        yield judge_key_risk(*judge_protection(trial.protection, time.time()))
        yield from advise_on_old_versions(trial.protection.keeps_versions_forever)


LOOKS: Final[tuple[Look, ...]] = (
    check_certificates,
    check_secrets,
    check_programs,
    check_postgres_starts,
    check_system_user,
    check_data_directory,
    check_hosts_resolve,
    check_own_address,
    check_fence_privileges,
    check_backup_storage,
)


def run_all_checks(place: ClusterDir, node: str) -> list[Finding]:
    """Run all checks in order."""
    return [finding for look in LOOKS for finding in look(place, node)]
