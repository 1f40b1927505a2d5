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

from flightmode.errors import (
    FlightmodeError,
    HostRefused,
    PostgresError,
    RequestWrong,
    from_answer,
)
from flightmode.model.member import NodeKind
from flightmode.model.staging import Staged
from flightmode.operations.backups.parse_time import written
from flightmode.operations.backups.restore import Restoring
from flightmode.operations.clients.ssh import login_of
from flightmode.operations.local.cluster_dir import ClusterDir, text_of
from flightmode.operations.local.progress import Report
from flightmode.parts.staging.postgres.copy import Ready, Staging, Wishes
from flightmode.parts.staging.proxy.settings import fits_list
from flightmode.parts.staging.steward.copy import Book, discard
from flightmode.pki import Authority
from flightmode.provision.units import PROGRAM
from flightmode.remote.ssh import SshHost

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
    wishes: Wishes = field(default_factory=Wishes)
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
    pool_users: Collection[str]
    """The roles that the settings of the proxy name."""
    restoring: Callable[[], Restoring]
    """Builds a restore into the copy's directory.
    Raises FileMissing if a storage key is missing."""
    copy: Staging
    book: Book
    report: Report
    opens_s: float = _OPENS_S
    """How long the steward may take to start the copy."""

    async def up(self, order: Order) -> dict[str, Any]:
        """Restore and scrub the data, and only then admit clients.

        If any step fails, nothing is left.  Raises RequestWrong, RequestOpen, ConfigInvalid,
        NoRoomForCopy, MomentUnreachable, ArchiveError, PostgresError.
        """
        port, proxy_port = order.port or self.port, order.proxy_port or self.proxy_port
        if port == proxy_port:
            text = f"the copy and its proxy can't both listen on port {port}"
            raise RequestWrong(text, hint="flightmode staging up --help")
        began_s = time.monotonic()
        staged = Staged(order.until_wall_s, time.time(), port, order.wall_s, proxy_port=proxy_port)
        staged = replace(staged, user=self.copy.user)
        async with self.book.locked():
            before = self.book.read()
            if before is not None and before.open:
                text = "a staging copy already exists: delete it first"
                raise RequestWrong(text, hint="flightmode staging list")
            await self.copy.check_before((port, proxy_port), order.wishes)
            self.book.write(staged)
            try:
                ready = await self._make(order, port, proxy_port)
            except BaseException:
                await self._discard()
                raise
            took_s = time.monotonic() - began_s
            staged = replace(staged, database_bytes=ready.size, took_s=took_s, open=True)
            self.book.write(staged)
        try:
            await self._opened(port, proxy_port)
            return self._told(staged, ready)
        except BaseException:
            await self.down()
            raise

    async def _make(self, order: Order, port: int, proxy_port: int) -> Ready:
        await asyncio.to_thread(self.copy.make_room)
        await self.restoring().bring_up(order.wall_s)
        scrubs = "" if order.wishes.scrub is None else ", and scrubbing the data"
        self.report(f"removing production's passwords{scrubs}")
        # The copy gets its own CA, whose key is discarded.
        leaf = Authority.create("staging").issue_node("staging", [self.host])
        files = {"ca.crt": leaf.authority, "server.crt": leaf.certificate, "server.key": leaf.key}
        making = self.copy.make(order.wishes, self.pool_users, port, files)
        ready = await self.copy.scratch.with_room(making)
        for name, text in self.proxy(ready, port, proxy_port).items():
            await self.copy.put(name, text)
        return ready

    async def _opened(self, *ports: int) -> None:
        """Wait until the copy and its proxy accept logins.  Raises PostgresError.

        The steward starts the copy, so that it yields to the cluster and expires on time.
        """
        until_s = time.monotonic() + self.opens_s
        for port in ports:
            where = make_conninfo(host=self.host, port=port, user="app", connect_timeout=5)
            while await asyncio.to_thread(pq.PGconn.ping, where.encode()) != pq.Ping.OK:
                if time.monotonic() > until_s:
                    text = (
                        f"the copy was deleted, because the steward did not open its port {port} "
                        f"within {self.opens_s:g} s{self.copy.last_words()}"
                    )
                    raise PostgresError(text, hint="flightmode logs --steward")
                await asyncio.sleep(_POLL_S)

    def _told(self, staged: Staged, ready: Ready) -> dict[str, Any]:
        urls, pooled = (
            [_url(self.host, at, ready.password, *each) for each in ready.logins.databases]
            for at in (staged.port, staged.proxy_port)
        )
        notes = [
            f"the role {name!r} can't use the copy's proxy, because of its name"
            for name in ready.logins.secrets
            if not fits_list(name)
        ]
        more = {"ca": str(self.copy.home / "ca.crt"), "notes": [*ready.notes, *notes]}
        return {**asdict(staged), "urls": urls, "pooled_urls": pooled, **more}

    async def down(self) -> bool:
        """Delete the copy, and return whether there was one.  Raises RequestOpen, RequestWrong."""
        async with self.book.locked(_LOCK_S):
            staged = self.book.read()
            if staged is None:
                return False
            # If this command is cut off, the steward finishes the deletion.  The disk may be full.
            with suppress(OSError):
                self.book.write(replace(staged, open=False))
            await self._discard()
        return True

    async def _discard(self) -> None:
        await discard(lambda: asyncio.to_thread(self.copy.remove), self.book)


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
    return await _there(here, name, ["up", *words], order.wishes.scrub or "", _RESTORE_S)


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
    words += [] if order.wishes.scrub is None else ["--scrub", "-"]
    words += [] if order.wishes.database is None else ["--database", order.wishes.database]
    words += [f"--role={role}" for role in order.wishes.roles]
    words += [] if order.port is None else ["--port", str(order.port)]
    words += [] if order.proxy_port is None else ["--proxy-port", str(order.proxy_port)]
    return words


def scrubbing(path: str | None) -> str | None:
    """The SQL in that file, or what is piped in (`-`).  Raises ConfigMissing, RequestWrong."""
    if path is None:
        return None
    text = sys.stdin.read() if path == "-" else text_of(Path(path))
    if "\0" in text:
        text = "the --scrub file has NUL bytes: save it as UTF-8, not as UTF-16"
        raise RequestWrong(text, hint="flightmode staging up --help")
    if not text.removeprefix("\N{BYTE ORDER MARK}").strip():
        raise RequestWrong("the --scrub file is empty", hint="flightmode staging up --help")
    return text
