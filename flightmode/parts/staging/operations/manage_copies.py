"""`flightmode staging`: creates, lists and deletes isolated copies of production."""

import asyncio
import json
import os
import shlex
import sys
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote

from psycopg import pq
from psycopg.conninfo import make_conninfo

from flightmode.config.derived.derived_values import list_database_nodes
from flightmode.errors import FlightmodeError, HostRefused, PostgresError, RequestWrong, error_from_code
from flightmode.model.backups.staging_copy_record import StagingCopyRecord
from flightmode.model.hosts.api_and_ssh_address import bracket_ipv6
from flightmode.operations.backups.parse_time import format_utc
from flightmode.operations.backups.restore_beside_cluster import NodeRestore
from flightmode.operations.clients.machine_login import ssh_login_of
from flightmode.operations.local.cluster_dir import ClusterDir, read_config_text
from flightmode.operations.local.progress_events import Report
from flightmode.parts.staging.postgres.build_copy import ReadyStagingCopy, StagingContentOptions, StagingCopyBuilder
from flightmode.parts.staging.proxy.settings import is_valid_proxy_user
from flightmode.parts.staging.steward.copy_lifetime_duty import StagingRecordFile, discard_copy
from flightmode.pki import CertificateAuthority
from flightmode.polling import Poll
from flightmode.provision.desired.systemd_units import PROGRAM
from flightmode.remote.ssh import SshHost

_OPENS_S: Final = 60.0
_POLL_S: Final = 0.2
_LOCK_S: Final = 60.0
_RESTORE_S: Final = 86400.0
_ASK_S: Final = 60.0


@dataclass(frozen=True, slots=True)
class StagingUpOptions:
    """The options of `staging up`."""

    until_wall_s: float
    """When the copy is deleted."""
    wall_s: float | None = None
    """The moment to restore.  None means the newest."""
    wishes: StagingContentOptions = field(default_factory=StagingContentOptions)
    port: int | None = None
    proxy_port: int | None = None


@dataclass(frozen=True, slots=True)
class StagingCopyManager:
    """Creates and deletes the staging copy on this machine."""

    host: str
    port: int
    """The copy's default port."""
    proxy_port: int
    """The default port of its proxy."""
    proxy: Callable[[ReadyStagingCopy, int, int], Mapping[str, str]]
    """Returns the files of the copy's proxy, given the ports of the copy and the proxy."""
    pool_users: Collection[str]
    """The roles that the settings of the proxy name."""
    restoring: Callable[[], NodeRestore]
    """Builds a restore into the copy's directory.
    Raises FileMissing if a storage key is missing."""
    copy: StagingCopyBuilder
    book: StagingRecordFile
    report: Report
    opens_s: float = _OPENS_S
    """How long the steward may take to start the copy."""

    async def create_copy(self, order: StagingUpOptions) -> dict[str, Any]:
        """Restore and scrub the data, and only then admit clients.

        If any step fails, nothing is left.  Raises RequestWrong, RequestOpen, ConfigInvalid,
        NoRoomForCopy, MomentUnreachable, ArchiveError, PostgresError.
        """
        port, proxy_port = order.port or self.port, order.proxy_port or self.proxy_port
        if port == proxy_port:
            text = f"the copy and its proxy can't both listen on port {port}"
            raise RequestWrong(text, hint="flightmode staging up --help")
        began_s = time.monotonic()
        staged = StagingCopyRecord(order.until_wall_s, time.time(), port, order.wall_s, proxy_port=proxy_port)
        staged = replace(staged, user=self.copy.user)
        async with self.book.hold_lock():
            before = self.book.read()
            if before is not None and before.open:
                text = "a staging copy already exists: delete it first"
                raise RequestWrong(text, hint="flightmode staging list")
            await self.copy.check_preconditions((port, proxy_port), order.wishes, is_newest=order.wall_s is None)
            self.book.write(staged)
            try:
                ready = await self._restore_and_scrub(order, port, proxy_port)
            except BaseException:
                await self._discard_copy()
                raise
            took_s = time.monotonic() - began_s
            staged = replace(staged, database_bytes=ready.size, took_s=took_s, open=True)
            self.book.write(staged)
        try:
            await self._wait_for_logins(port, proxy_port)
            return self._describe_copy(staged, ready)
        except BaseException:
            await self.delete_copy()
            raise

    async def _restore_and_scrub(self, order: StagingUpOptions, port: int, proxy_port: int) -> ReadyStagingCopy:
        await asyncio.to_thread(self.copy.prepare_directory)
        await self.restoring().start_scratch_server(order.wall_s)
        scrubs = "" if order.wishes.scrub is None else ", and scrubbing the data"
        self.report(f"removing production's passwords{scrubs}")
        # The copy gets its own CA, whose key is discarded.
        leaf = CertificateAuthority.create("staging").issue_node("staging", [self.host])
        files = {"ca.crt": leaf.authority, "server.crt": leaf.certificate, "server.key": leaf.key}
        making = self.copy.build_copy(order.wishes, self.pool_users, port, files)
        async with self.copy.scratch.require_progress("the preparation of the copy"):
            ready = await self.copy.scratch.run_with_disk_guard(making)
        for name, text in self.proxy(ready, port, proxy_port).items():
            await self.copy.write_file(name, text)
        return ready

    async def _wait_for_logins(self, *ports: int) -> None:
        """Wait until the copy and its proxy accept logins.  Raises PostgresError.

        The steward starts the copy, so that it yields to the cluster and expires on time.
        """
        until_s = time.monotonic() + self.opens_s
        for port in ports:
            where = make_conninfo(host=self.host, port=port, user="app", connect_timeout=5)
            async for _ in Poll(until_s - time.monotonic(), _POLL_S):
                if await asyncio.to_thread(pq.PGconn.ping, where.encode()) == pq.Ping.OK:
                    break
            else:
                text = (
                    f"the copy was deleted, because the steward did not open its port {port} "
                    f"within {self.opens_s:g} s{self.copy.read_log_tail()}"
                )
                raise PostgresError(text, hint="flightmode logs --steward")

    def _describe_copy(self, staged: StagingCopyRecord, ready: ReadyStagingCopy) -> dict[str, Any]:
        urls, pooled = (
            [_build_connection_url(self.host, at, ready.password, *each) for each in ready.logins.databases]
            for at in (staged.port, staged.proxy_port)
        )
        notes = [
            f"the role {name!r} can't use the copy's proxy, because of its name"
            for name in ready.logins.secrets
            if not is_valid_proxy_user(name)
        ]
        more = {"ca": str(self.copy.home / "ca.crt"), "notes": [*ready.notes, *notes]}
        return {**asdict(staged), "urls": urls, "pooled_urls": pooled, **more}

    async def delete_copy(self) -> bool:
        """Delete the copy, and return whether there was one.  Raises RequestOpen, RequestWrong."""
        async with self.book.hold_lock(_LOCK_S):
            staged = self.book.read()
            if staged is None:
                return False
            # If this command is cut off, the steward finishes the deletion.  The disk may be full.
            with suppress(OSError):
                self.book.write(replace(staged, open=False))
            await self._discard_copy()
        return True

    async def _discard_copy(self) -> None:
        await discard_copy(lambda: asyncio.to_thread(self.copy.remove), self.book)


def _build_connection_url(host: str, port: int, password: str, database: str, owner: str) -> str:
    """Build a connection URL.

    `channel_binding` makes the server prove that it knows the password,
    which rules out a man in the middle.
    """
    who = f"{quote(os.fsencode(owner), safe='')}:{quote(password, safe='')}"
    path = quote(os.fsencode(database), safe="")
    return f"postgresql://{who}@{bracket_ipv6(host)}:{port}/{path}?sslmode=require&channel_binding=require"


Here = Callable[[str], StagingCopyManager]
"""Returns the `StagingCopyManager` of a node whose files are on this machine."""


async def create_copy_on_node(
    cluster_dir: ClusterDir, name: str, order: StagingUpOptions, build_manager: Here, words: Sequence[str]
) -> Any:
    """Create the copy on that node, locally or over SSH.

    `words` is `order` as command-line options.
    """
    check_node_eligible(cluster_dir, name)
    if is_local_node(cluster_dir, name):
        return await build_manager(name).create_copy(order)
    return await _run_over_ssh(cluster_dir, name, ["up", *words], order.wishes.scrub or "", _RESTORE_S)


async def delete_copy_on_node(cluster_dir: ClusterDir, name: str, build_manager: Here) -> bool:
    """Delete the copy on that node, and return whether there was one."""
    check_node_eligible(cluster_dir, name)
    if is_local_node(cluster_dir, name):
        return await build_manager(name).delete_copy()
    return bool((await _run_over_ssh(cluster_dir, name, ["down"], "", _RESTORE_S))["deleted"])


async def list_copies(
    cluster_dir: ClusterDir, on: str | None, build_manager: Here
) -> Mapping[str, dict[str, Any] | FlightmodeError | None]:
    """Return each node's copy, None if it has none, or the error if it can't be asked."""
    names = list_database_nodes(cluster_dir.config)
    if on is not None:
        check_node_eligible(cluster_dir, on)
        names = (on,)
    found = await asyncio.gather(*(_read_node_copy(cluster_dir, name, build_manager) for name in names))
    return dict(zip(names, found, strict=True))


async def _read_node_copy(
    cluster_dir: ClusterDir, name: str, build_manager: Here
) -> dict[str, Any] | FlightmodeError | None:
    try:
        if is_local_node(cluster_dir, name):
            staged = build_manager(name).book.read()
            return None if staged is None else asdict(staged)
        told = await _run_over_ssh(cluster_dir, name, ["list"], "", _ASK_S)
    except FlightmodeError as failure:
        return failure
    found: dict[str, Any] | None = told["copies"].get(name)
    return found


def check_node_eligible(cluster_dir: ClusterDir, name: str) -> None:
    """Raise RequestWrong if that node can't hold a copy."""
    if name not in (nodes := list_database_nodes(cluster_dir.config)):
        text = f"a copy needs PostgreSQL, and {name!r} has none: use {' or '.join(nodes)}"
        raise RequestWrong(text, hint="flightmode staging up --help")


def is_local_node(cluster_dir: ClusterDir, name: str) -> bool:
    """Whether that node is this machine; in a demo all of them are."""
    mine = cluster_dir.find_own_node()
    return mine == name or (mine is None and cluster_dir.node_locations(name).state_dir.exists())


async def _run_over_ssh(
    cluster_dir: ClusterDir, name: str, words: Sequence[str], stdin: str, within_s: float
) -> dict[str, Any]:
    """Run `flightmode staging` on that machine over SSH, and raise the error that it reports."""
    link = await SshHost.connect(name, cluster_dir.config.nodes[name].host, ssh_login_of(cluster_dir, name))
    try:
        command = shlex.join([PROGRAM, "staging", *words, "--on", name, "--json"])
        ran = await link.run(command, stdin=stdin.encode(), within_s=within_s)
    finally:
        await link.close()
    if ran.status == 0:
        found: dict[str, Any] = json.loads(ran.out)
        return found
    try:
        told = json.loads(ran.err.splitlines()[-1])["error"]
    except ValueError, LookupError, TypeError:
        raise HostRefused(f"{name}: {ran.err.strip()[-1000:]}") from None
    raise error_from_code(told["code"], f"{name}: {told['message']}", told["hint"])


def format_cli_options(order: StagingUpOptions) -> list[str]:
    """Convert an order to command-line options.

    The remote command reads the SQL from its input.
    """
    words = ["--for", format_utc(order.until_wall_s)]
    words += [] if order.wall_s is None else ["--at", format_utc(order.wall_s)]
    words += [] if order.wishes.scrub is None else ["--scrub", "-"]
    # Always one of the two, so that a node whose release would skip the check refuses the command.
    words += ["--keep-real-data" if order.wishes.keep_real_data else "--no-keep-real-data"]
    words += [] if order.wishes.database is None else ["--database", order.wishes.database]
    words += [f"--role={role}" for role in order.wishes.roles]
    words += [] if order.port is None else ["--port", str(order.port)]
    words += [] if order.proxy_port is None else ["--proxy-port", str(order.proxy_port)]
    return words


def read_scrub_sql(path: str | None) -> str | None:
    """The SQL in that file, or what is piped in (`-`).  Raises ConfigMissing, RequestWrong."""
    if path is None:
        return None
    text = sys.stdin.read() if path == "-" else read_config_text(Path(path))
    if "\0" in text:
        text = "the --scrub file has NUL bytes: save it as UTF-8, not as UTF-16"
        raise RequestWrong(text, hint="flightmode staging up --help")
    if not text.removeprefix("\N{BYTE ORDER MARK}").strip():
        raise RequestWrong("the --scrub file is empty", hint="flightmode staging up --help")
    return text
