"""`flightmode staging`: creates, lists and deletes isolated copies of production."""

import asyncio
import json
import os
import shlex
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote

from flightmode.errors import (
    FlightmodeError,
    HostRefused,
    RequestUnfinished,
    RequestWrong,
    from_answer,
)
from flightmode.model.member import NodeKind
from flightmode.model.staging import Staged
from flightmode.operations.backups.parse_time import written
from flightmode.operations.backups.restore import Restoring, Wanted
from flightmode.operations.clients.ssh import login_of
from flightmode.operations.local.cluster_dir import ClusterDir, text_of
from flightmode.operations.local.progress import Report
from flightmode.pki import Authority
from flightmode.postgres.restore.staging import Ready, Staging
from flightmode.provision.units import PROGRAM
from flightmode.remote.ssh import SshHost
from flightmode.steward.staging import Book, discard

_OPENS_S: Final = 60.0
_POLL_S: Final = 0.2
_LOCK_S: Final = 60.0
_RESTORE_S: Final = 86400.0
_ASK_S: Final = 60.0


@dataclass(frozen=True, slots=True)
class Order:
    """The options of `staging up`."""

    until_wall_s: float
    """When the copy is deleted."""
    wall_s: float | None = None
    """The moment to restore.  None means the newest."""
    scrub: str | None = None
    """SQL that removes sensitive data before anybody can connect."""
    database: str | None = None
    """The database to scrub, if there are several."""
    port: int | None = None
    proxy_port: int | None = None


@dataclass(frozen=True, slots=True)
class Copying:
    """Creates and deletes the staging copy on this machine."""

    host: str
    port: int
    """The copy's default port."""
    proxy_port: int
    """The default port of its proxy."""
    proxy: Callable[[Ready, int, int], Mapping[str, str]]
    """Returns the files of the copy's proxy, given the ports of the copy and the proxy."""
    restoring: Callable[[], Restoring]
    """Builds a restore into the copy's directory.
    Raises FileMissing if a storage key is missing."""
    copy: Staging
    book: Book
    report: Report

    async def up(self, order: Order) -> dict[str, Any]:
        """Restore, verify and scrub the data, and only then admit clients.

        If one of these steps fails, nothing is left.  Raises RequestWrong, RequestOpen,
        NoRoomForCopy, MomentUnreachable, ArchiveError, PostgresError.
        """
        port, proxy_port = order.port or self.port, order.proxy_port or self.proxy_port
        if port == proxy_port:
            text = f"the copy and its proxy can't both listen on port {port}"
            raise RequestWrong(text, hint="flightmode staging up --help")
        began_s = time.monotonic()
        staged = Staged(order.until_wall_s, time.time(), port, order.wall_s, proxy_port=proxy_port)
        async with self.book.locked():
            before = self.book.read()
            if before is not None and before.open:
                text = "a staging copy already exists: delete it first"
                raise RequestWrong(text, hint="flightmode staging list")
            scrubs = order.scrub is not None
            await self.copy.check_before((port, proxy_port), order.database, scrubs=scrubs)
            self.book.write(staged)
            try:
                ready = await self._make(order, port, proxy_port)
            except BaseException:
                await discard(self.copy, self.book)
                raise
            took_s = time.monotonic() - began_s
            staged = replace(staged, database_bytes=ready.size, took_s=took_s, open=True)
            self.book.write(staged)
        await self._opened(port)
        await self._opened(proxy_port)
        urls, pooled = (
            [_url(self.host, at, ready.password, *each) for each in ready.databases]
            for at in (port, proxy_port)
        )
        ca = str(self.copy.room / "ca.crt")
        return {**asdict(staged), "urls": urls, "pooled_urls": pooled, "ca": ca}

    async def _make(self, order: Order, port: int, proxy_port: int) -> Ready:
        await self.restoring().bring_back(Wanted(order.wall_s))
        self.report("reading all the data: this is also a rehearsal of your backups")
        await self.copy.scratch.look_through()
        await self.copy.part()
        if order.scrub is not None:
            self.report("scrubbing the data")
            scrubbed = self.copy.scrub(order.scrub, order.database)
            await self.copy.scratch.with_room(scrubbed)
        # The copy gets its own CA, whose key is discarded.
        leaf = Authority.create("staging").issue_node("staging", [self.host])
        files = {"ca.crt": leaf.authority, "server.crt": leaf.certificate, "server.key": leaf.key}
        ready = await self.copy.make_ready(port, files)
        for name, text in self.proxy(ready, port, proxy_port).items():
            await self.copy.put(name, text)
        return ready

    async def _opened(self, port: int) -> None:
        """Wait until the port accepts connections.  Raises RequestUnfinished.

        The steward starts the copy, so that it yields to the cluster and expires on time.
        """
        until_s = time.monotonic() + _OPENS_S
        while True:
            try:
                _, writer = await asyncio.open_connection(self.host, port)
            except OSError:
                if time.monotonic() > until_s:
                    text = (
                        f"the copy is ready, but the steward did not start it within {_OPENS_S:g} s"
                    )
                    raise RequestUnfinished(text, hint="flightmode logs --steward") from None
                await asyncio.sleep(_POLL_S)
            else:
                writer.close()
                return

    async def down(self) -> bool:
        """Delete the copy, and return whether there was one.  Raises RequestOpen."""
        async with self.book.locked(_LOCK_S):
            if self.book.read() is None:
                return False
            await discard(self.copy, self.book)
        return True


def _url(host: str, port: int, password: str, database: str, owner: str) -> str:
    """Build a connection URL.

    `channel_binding` makes the server prove that it knows the password,
    which rules out a man in the middle.
    """
    where = f"[{host}]" if ":" in host else host
    who = f"{quote(os.fsencode(owner), safe='')}:{quote(password, safe='')}"
    path = quote(os.fsencode(database), safe="")
    return f"postgresql://{who}@{where}:{port}/{path}?sslmode=require&channel_binding=require"


Here = Callable[[str], Copying]
"""Returns the `Copying` of a node whose files are on this machine."""


async def up(here: ClusterDir, name: str, order: Order, hands: Here, words: Sequence[str]) -> Any:
    """Create the copy on that node, locally or over SSH.

    `words` is `order` as command-line options.
    """
    check_machine(here, name)
    if is_here(here, name):
        return await hands(name).up(order)
    return await _there(here, name, ["up", *words], order.scrub or "", _RESTORE_S)


async def down(here: ClusterDir, name: str, hands: Here) -> bool:
    """Delete the copy on that node, and return whether there was one."""
    check_machine(here, name)
    if is_here(here, name):
        return await hands(name).down()
    return bool((await _there(here, name, ["down"], "", _RESTORE_S))["deleted"])


async def listed(
    here: ClusterDir, on: str | None, hands: Here
) -> Mapping[str, dict[str, Any] | FlightmodeError | None]:
    """Return each node's copy, None if it has none, or the error if it can't be asked."""
    names = machines(here)
    if on is not None:
        check_machine(here, on)
        names = [on]
    found = await asyncio.gather(*(_one(here, name, hands) for name in names))
    return dict(zip(names, found, strict=True))


async def _one(here: ClusterDir, name: str, hands: Here) -> dict[str, Any] | FlightmodeError | None:
    try:
        if is_here(here, name):
            staged = hands(name).book.read()
            return None if staged is None else asdict(staged)
        told = await _there(here, name, ["list"], "", _ASK_S)
    except FlightmodeError as failure:
        return failure
    found: dict[str, Any] | None = told["copies"].get(name)
    return found


def machines(here: ClusterDir) -> list[str]:
    """Return the nodes that can hold a copy."""
    nodes = here.config.nodes.items()
    return [name for name, each in nodes if each.kind is NodeKind.DATABASE]


def check_machine(here: ClusterDir, name: str) -> None:
    """Raise RequestWrong if that node can't hold a copy."""
    if name not in machines(here):
        text = f"a copy needs PostgreSQL, and {name!r} has none: use {' or '.join(machines(here))}"
        raise RequestWrong(text, hint="flightmode staging up --help")


def is_here(here: ClusterDir, name: str) -> bool:
    """Whether that node is this machine; in a demo all of them are."""
    mine = here.here()
    return mine == name or (mine is None and here.locations(name).state_dir.exists())


async def _there(
    here: ClusterDir, name: str, words: Sequence[str], stdin: str, within_s: float
) -> dict[str, Any]:
    """Run `flightmode staging` on that machine over SSH, and raise the error that it reports."""
    link = await SshHost.connect(name, here.config.nodes[name].host, login_of(here))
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
    except (ValueError, LookupError, TypeError):
        raise HostRefused(f"{name}: {ran.err.strip()[-1000:]}") from None
    raise from_answer(told["code"], f"{name}: {told['message']}", told["hint"])


def typed(order: Order) -> list[str]:
    """Convert an order to command-line options.

    The remote command reads the SQL from its input.
    """
    words = ["--for", written(order.until_wall_s)]
    words += [] if order.wall_s is None else ["--at", written(order.wall_s)]
    words += [] if order.scrub is None else ["--scrub", "-"]
    words += [] if order.database is None else ["--database", order.database]
    words += [] if order.port is None else ["--port", str(order.port)]
    words += [] if order.proxy_port is None else ["--proxy-port", str(order.proxy_port)]
    return words


def scrubbing(path: str | None) -> str | None:
    """The SQL in that file, or what is piped in (`-`).  Raises ConfigMissing, RequestWrong."""
    if path is None:
        return None
    text = sys.stdin.read() if path == "-" else text_of(Path(path))
    if not text.strip():
        raise RequestWrong("the --scrub file is empty", hint="flightmode staging up --help")
    return text
