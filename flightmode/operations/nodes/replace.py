"""Replaces one machine with another while the cluster keeps serving.

The start is recorded in `leaving/` beside flightmode.toml,
so that an interrupted command can resume.
"""

import asyncio
import os
import shutil
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from flightmode.config import Config, parse
from flightmode.errors import (
    FlightmodeError,
    HostKeyChanged,
    HostRefused,
    HostUnfit,
    HostUnreachable,
    RequestRefused,
    RequestUnfinished,
    RequestWrong,
    StepFailed,
    typed,
)
from flightmode.model.contact import canonical
from flightmode.model.member import NodeKind
from flightmode.operations.checks.extensions import extensions_work, with_standbys
from flightmode.operations.clients.requests import Asking
from flightmode.operations.clients.ssh import login_of
from flightmode.operations.local.cluster_dir import ClusterDir, place, text_of
from flightmode.operations.local.pending_changes import (
    authority_before,
    being_reinstalled,
    being_replaced,
    excused,
    is_replaced,
    nothing_is_unfinished,
    reinstall_record,
    replace_record,
    write_down,
)
from flightmode.operations.local.progress import Caution, Report
from flightmode.operations.nodes.exchanges import about_the_entry, text_after
from flightmode.operations.nodes.reinstall import (
    apps_that_answer,
    begin_reinstall,
    cleared,
    finish_reinstall,
    fits,
    held_by,
    host_of,
    tell_of_lost,
)
from flightmode.operations.rollout.port import NETWORK, Access
from flightmode.operations.rollout.rolling import SWITCHOVER_WITHIN_S
from flightmode.operations.rollout.trust_new_ca import trusting
from flightmode.parts.cache.provision.bundle import cache_tls
from flightmode.parts.entry.operations.drained import bring_back
from flightmode.parts.entry.operations.entries_leave import without_customers
from flightmode.parts.entry.provision.bundle import tls_of
from flightmode.pki import Authority
from flightmode.provision.apply import carry_out, plan_all
from flightmode.provision.bundle import bundle_of, end_soon
from flightmode.provision.node_secrets import share_secrets
from flightmode.provision.release.wheels import NOTHING_NEW
from flightmode.provision.rollout.etcd_members import (
    announce,
    existing,
    listed,
    memberless,
    strike_off,
)
from flightmode.provision.rollout.move_order import Exchange
from flightmode.provision.uninstall import removal
from flightmode.remote.ssh import forget_key
from flightmode.store.etcd_members import EtcdMember

_POLL_S = 0.2


class Replacing:
    """Replaces the nodes of one cluster, one at a time."""

    def __init__(
        self, path: Path, *, wait_s: float, report: Report, access: Access = NETWORK
    ) -> None:
        self._path, self._wait_s, self._report, self._access = path, wait_s, report, access

    @property
    def here(self) -> ClusterDir:
        """The current flightmode.toml, read again because a replacement changes it."""
        return place(self._path)

    def rewrite(self, change: Callable[[str], str]) -> None:
        """Apply `change` to the text of flightmode.toml."""
        replace_text(self._path, change(text_of(self._path)))

    async def exchange(self, exchange: Exchange, target: Config | None = None) -> None:
        """Begin a replacement, and finish it.

        Nothing changes until the new machine has passed its checks.  The incoming node of an
        unfinished replacement may itself be replaced, since it may be lost too.  Then both leave.
        `target` is the file at the end of a move.
        Raises RequestWrong, ConfigInvalid, and what `provision` raises.
        """
        here = self.here
        begun = self._going(here)
        self._may_begin(here, exchange, begun)
        if not begun:  # Otherwise etcd may know either the old or the new node.
            await self._access.nobody_has_moved(here, lost=here.config.nodes)
        text = text_of(self._path)
        new_text = text_after(text, here.config, exchange, target)
        base = self._path.absolute().parent
        new = ClusterDir(parse(new_text, base=base, name=str(self._path)), self._path)
        self._tell(f"replacing {exchange.out} with {exchange.name}")
        issue_node(new, exchange.name)
        self._certified(new)
        status = await self._serving(without={exchange.out, *begun})
        heard = {node["name"] for node in status["nodes"] if node["heard"]}
        others = [name for name in new.config.nodes if name in heard]
        if not others:
            text = f"{exchange.out} is the only machine left: replace the lost machines first"
            raise RequestWrong(text, hint="flightmode node replace --help")
        staying = [host_of(new, name) for name in others]
        async with self._access.remotes(new, staying) as remotes:
            # They get the new flightmode.toml first, while they keep their release.
            await plan_all(new.config, staying, remotes, None)
        await fits(self._access, new, exchange.name, others, self._report)
        if status["writes"] == exchange.out:
            hosts = [host_of(here, name) for name in with_standbys(status, exchange.out)]
            async with self._access.remotes(here, hosts) as remotes:
                await extensions_work(here.config, exchange.out, remotes)
        # A lost machine serves no customers.
        async with without_customers(here, [*heard & {exchange.out}], self._access, self._report):
            if status["writes"] == exchange.out:
                await self._switch_over(here, exchange.out)
            write_down(replace_record(self._path, exchange.out), text)
            replace_text(self._path, new_text)
        await self.finish()
        for words in about_the_entry(here.config, new.config, exchange):
            self._report(Caution(words))

    async def finish(self) -> None:
        """Finish every replacement that has begun.  May be repeated after any failure."""
        here = self.here
        for record in being_reinstalled(self._path):
            if record.stem in here.config.nodes:
                await finish_reinstall(
                    here, record.stem, self._access, wait_s=self._wait_s, report=self._report
                )
            else:
                # Another node replaces it after all.
                record.unlink()
        gone = self._going(here)
        for record in being_replaced(self._path):
            if record.stem not in gone:
                # The record is written before flightmode.toml, so nothing else has changed yet.
                await self._is_not_an_old_file(record.stem, gone)
                record.unlink()
                self._tell(f"{record.stem} stays: its replacement had not started")
        if gone:
            await self._finish(here, gone)

    async def reinstall(self, name: str, *, force: bool) -> None:
        """Reinstall that node at the same address.  Raises like `begin_reinstall` and `finish`."""
        here = self.here
        if self._is_coming(name):
            return await self._anew(name)
        nothing_is_unfinished(
            here, [reinstall_record(self._path, name), *excused(self._path, name)]
        )
        await begin_reinstall(
            here, name, self._access, force=force, wait_s=self._wait_s, report=self._report
        )

    async def _anew(self, name: str) -> None:
        """Resume a replacement whose incoming machine was reinstalled,
        and accept its new host key."""
        login = login_of(self.here)
        forget_key(login.known_hosts, self.here.config.nodes[name].host, login.port)
        await self.finish()

    def _is_coming(self, name: str) -> bool:
        """Whether it is the incoming node of the unfinished replacement."""
        here = self.here
        gone = self._going(here)
        return (
            bool(gone)
            and name in here.config.nodes.keys() - self._with_all(here, gone).config.nodes.keys()
        )

    def _going(self, here: ClusterDir) -> list[str]:
        """Return the outgoing nodes of the unfinished replacement.

        There are two if the first one's successor was lost before it had joined.
        """
        return [
            each.stem for each in being_replaced(self._path) if each.stem not in here.config.nodes
        ]

    def _may_begin(self, here: ClusterDir, exchange: Exchange, begun: list[str]) -> None:
        """Raise RequestWrong if an unrelated replacement is unfinished,
        or the new name or address is taken."""
        out = exchange.out
        mine = (replace_record(self._path, out), reinstall_record(self._path, out))
        theirs = [replace_record(self._path, name) for name in begun]
        nothing_is_unfinished(here, but=(*mine, *theirs, *excused(self._path, out, *begun)))
        before = self._with_all(here, begun).config.nodes if begun else {}
        if out in before:
            nothing_is_unfinished(here)
        if exchange.name in begun:
            text = f"{exchange.name} is being removed: give the new node a different name"
            raise RequestWrong(text, hint="flightmode node replace --help")
        for name, node in {**before, **here.config.nodes}.items():
            if canonical(node.host) == canonical(exchange.settings.host):
                text = (
                    f"{node.host} is the address of {name}: the new machine needs a different "
                    "address"
                )
                if name in here.config.nodes:
                    text += (
                        f"; for a fresh machine at the same address, run `node replace {name}` "
                        "without --by"
                    )
                raise RequestWrong(text, hint="flightmode node replace --help")

    async def _is_not_an_old_file(self, stays: str, gone: list[str]) -> None:
        """Raise RequestWrong if somebody has put back the flightmode.toml from before the
        replacement."""
        told = ""
        for place_then in (self.here, *(self._before(name) for name in gone)):
            try:
                await self._access.nobody_has_moved(place_then)
                return
            except RequestWrong as moved:
                told = told or moved.message
        text = f"the replacement of {stays} has started, but {self._path} is the file from before: "
        text += f"put back the file that the replacement wrote ({told})"
        raise RequestWrong(text, hint=f"flightmode node finish --config {typed(self._path)}")

    async def _finish(self, here: ClusterDir, gone: list[str]) -> None:
        old = self._with_all(here, gone)
        self._certified(here)
        await self._led_by_another(old, gone)
        newcomers, known = await self._etcd_follows(here, old)
        lost = memberless(known, here.config)
        nodes = [name for name in here.config.nodes if name not in lost]
        stayers = [name for name in nodes if name in old.config.nodes]
        apps = await apps_that_answer(self._access, here, report=self._report)
        for name in (*stayers, *apps):
            await self._led_by_another(old, gone)
            try:
                await self._tells(here, name, stayers)
            except HostUnfit:
                if name not in apps:
                    raise
                # For an application machine, the later `provision` fixes or reports this.
        for name in gone:
            await self._not_counted_on(name)
            await self._take_off(old, name)
        await cleared(self._access, here, newcomers, report=self._report)
        extra = {
            name: (existing(member, known, here.config),) for name, member in newcomers.items()
        }
        await self._access.provision(
            here, [*nodes, *apps], extra=extra, wait_s=self._wait_s, report=self._report
        )
        for name in gone:
            await bring_back(here, name, again="", wait_s=self._wait_s, report=self._report)
            is_replaced(self._path, name)
            # Delete the record first: a resumed run would need the node's directory.
            replace_record(self._path, name).unlink()
            shutil.rmtree(self._path.parent / "nodes" / name, ignore_errors=True)
            shutil.rmtree(tls_of(self._path.parent, name).parent, ignore_errors=True)
            shutil.rmtree(cache_tls(self._path.parent, name).parent, ignore_errors=True)
        tell_of_lost(here, lost, self._report)

    def _before(self, gone: str) -> ClusterDir:
        """Return the configuration from before that replacement,
        with paths relative to flightmode.toml."""
        record, base = replace_record(self._path, gone), self._path.absolute().parent
        return ClusterDir(parse(record.read_text(), base=base, name=str(record)), self._path)

    def _with_all(self, here: ClusterDir, gone: list[str]) -> ClusterDir:
        """Return the configuration with all outgoing nodes, and without the incoming ones."""
        befores = [self._before(name).config for name in gone]
        nodes = {name: node for each in befores for name, node in each.nodes.items()}
        return ClusterDir(befores[0].model_copy(update={"nodes": nodes}), here.path)

    def _certified(self, new: ClusterDir) -> None:
        """Check all machines' certificates now, so that the last step doesn't fail on one.

        Raises BundleMissing, CertificateInvalid.
        """
        toml = self._path.absolute()
        names = [*new.config.nodes, *new.config.provision.apps]
        for name in names:
            bundle_of(new.config, toml, name)
        end_soon(new.config, toml, names)

    async def _serving(self, without: set[str]) -> dict[str, Any]:
        """Return the status if all nodes are healthy, except `without` and those that left etcd.

        Raises RequestWrong.
        """
        here = self.here
        status = await self._access.status(here)
        silent = [n["name"] for n in status["nodes"] if not n["heard"] and n["name"] not in without]
        if silent and status["writes"] is not None:
            async with self._access.etcd(here, [*here.config.nodes]) as members:
                lost = memberless(await listed(members), here.config)
            silent = [name for name in silent if name not in lost]
        if status["writes"] is None or silent:
            told = f"; no answer from {', '.join(silent)}" if silent else ""
            text = f"the cluster is not healthy: {status['route']}{told}"
            raise RequestWrong(text, hint=f"flightmode status --config {typed(self._path)}")
        return status

    async def _switch_over(self, here: ClusterDir, primary: str) -> None:
        """Switch over to another node.  Raises RequestRefused, RequestUnfinished."""

        def led_by_another(status: dict[str, Any]) -> bool:
            return status["writes"] not in (None, primary)

        self._tell(f"switchover: {primary} is the primary")
        wish = Asking("/switchover", {}, SWITCHOVER_WITHIN_S, led_by_another)
        await self._access.ask(here, wish)
        if (await self._access.status(here))["writes"] == primary:
            raise RequestRefused(f"{primary} is the primary again", hint="flightmode why")

    async def _led_by_another(self, old: ClusterDir, gone: list[str]) -> None:
        """Switch over if an outgoing node is the primary.

        Raises RequestRefused if none can take over.

        It may have taken over again since its handover.  Nodes with the new file don't know it, and
        would neither follow it nor take over from it.
        """
        status = await self._until(lambda status: status["writes"] is not None, "a primary", old)
        primary = str(status["writes"])
        if primary not in gone:
            return
        try:
            await self._switch_over(old, primary)
        except RequestRefused as refusal:
            text = (
                f"{primary} can't be removed yet, because it is the primary and no node can take "
                f"over: {refusal.message}. It stays until another node can take over"
            )
            hint = f"flightmode node finish --config {typed(self._path)}"
            raise RequestRefused(text, hint=hint) from None

    async def _tells(self, here: ClusterDir, name: str, stayers: list[str]) -> None:
        """Give the new flightmode.toml to one remaining machine,
        and wait until the nodes are healthy."""
        host = host_of(here, name)
        if authority_before(self._path).exists():
            # A new certificate restarts etcd, so it must wait until the new member has its vote.
            host = trusting(host)
        async with self._access.remotes(here, [host]) as remotes:
            plans = await plan_all(here.config, [host], remotes, None)
            await carry_out(plans, remotes, NOTHING_NEW, self._report)

        def well(status: dict[str, Any]) -> bool:
            heard = {node["name"] for node in status["nodes"] if node["heard"]}
            return status["writes"] is not None and heard.issuperset(stayers)

        await self._until(well, f"{', '.join(stayers)} to be healthy again")
        node = here.config.nodes.get(name)
        if node is not None and node.kind is NodeKind.DATABASE:
            # Its pg_hba.conf lists the nodes.
            await self._access.ask(here, Asking("/reload", {"node": name}, self._wait_s))

    async def _etcd_follows(
        self, here: ClusterDir, old: ClusterDir
    ) -> tuple[Mapping[str, int], Sequence[EtcdMember]]:
        """Update etcd's membership.  Return the new members' IDs by name, and all members.

        This must happen before the firewalls close to the outgoing node, which may lead etcd.
        Raises HostUnreachable or HostRefused if the incoming machine is lost.
        """
        held = {
            name: await self._held(here, name)
            for name in here.config.nodes.keys() - old.config.nodes.keys()
        }
        async with self._access.etcd(old, [*old.config.nodes]) as members:
            await strike_off(members, here.config)
            newcomers = {
                name: await announce(members, here.config, name, held=number)
                for name, number in held.items()
            }
            return newcomers, await listed(members)

    async def _held(self, here: ClusterDir, name: str) -> int | None:
        """Return the ID of the etcd member whose data the incoming machine has, if any."""
        try:
            return await held_by(self._access, here, name)
        except HostUnreachable as away:
            text = (
                f"{away.message}. If {name} is lost, replace it with another machine: `node "
                f"replace {name} --by NEW=HOST`"
            )
            raise HostUnreachable(text, hint="flightmode node replace --help") from None

    async def _not_counted_on(self, gone: str) -> None:
        """Wait until commits no longer wait for the outgoing node,
        so that its removal delays no client."""

        def spared(status: dict[str, Any]) -> bool:
            others = [n for n in status["nodes"] if n["streaming"] and n["name"] != gone]
            sync = status["state"]["sync"]
            # If no other standby is streaming yet, waiting gains nothing.
            return status["writes"] not in (None, gone) and (
                not others or (bool(sync) and gone not in sync)
            )

        await self._until(spared, f"commits to stop waiting for {gone}")

    async def _take_off(self, old: ClusterDir, name: str) -> None:
        """Remove Flightmode from the outgoing machine.  Its data stays, under another name."""
        host = host_of(old, name)
        plan = removal(host)
        try:
            async with self._access.remotes(old, [host]) as remotes:
                await carry_out([plan], remotes, NOTHING_NEW, self._report)
        except (HostUnreachable, HostRefused, HostKeyChanged, StepFailed) as away:
            # The machine is dead, has a read-only disk, or was replaced.  That is harmless: etcd
            # has removed it, and the other firewalls are closed to it.
            self._tell(f"could not remove Flightmode from {name}: {away.message}")

    async def _until(
        self, holds: Callable[[dict[str, Any]], bool], what: str, asked: ClusterDir | None = None
    ) -> dict[str, Any]:
        """Poll until the status satisfies `holds`, and return it.  Raises RequestUnfinished."""
        until_s, last = time.monotonic() + self._wait_s, "no node has answered"
        while time.monotonic() < until_s:
            try:
                status = await self._access.status(asked or self.here)
                if holds(status):
                    return status
                last = str(status["route"])
            except FlightmodeError as failure:
                last = failure.message
            await asyncio.sleep(_POLL_S)
        text = f"waited {self._wait_s:.0f} s for {what}: {last}"
        raise RequestUnfinished(text, hint=f"flightmode node finish --config {typed(self._path)}")

    def _tell(self, words: str) -> None:
        self._report(words)


def issue_node(new: ClusterDir, name: str) -> None:
    """Write the new node's certificate and secrets where `init` puts those of the others.

    Always reissues, because an earlier run may have used another address.
    """
    home = new.path.absolute().parent
    node, tls = new.config.nodes[name], home / "nodes" / name / "tls"
    Authority.load(home / "ca").issue_node(name, [node.host]).save(tls, "node")
    share_secrets(home, name, node.kind)


def replace_text(path: Path, text: str) -> None:
    """Replace a file's text atomically, and keep its mode."""
    beside = path.with_name(f"{path.name}.new")
    with beside.open("w") as file:
        file.write(text)
        file.flush()
        os.fsync(file.fileno())
    shutil.copymode(path, beside)
    os.replace(beside, path)
