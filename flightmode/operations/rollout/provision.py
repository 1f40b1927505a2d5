"""Makes the machines match flightmode.toml, and waits until the cluster is healthy."""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from types import MappingProxyType
from typing import Any

from flightmode.errors import BundleMissing, typed
from flightmode.model.member import NodeKind
from flightmode.model.plural import counted
from flightmode.model.processes import FENCE
from flightmode.model.progress import Progress
from flightmode.operations.checks.firewalls import firewalls_named
from flightmode.operations.checks.flight_guard import nobody_flies
from flightmode.operations.checks.health import (
    lacks,
    quiet,
    wait_for_newcomer,
    wait_until_healthy,
    wait_until_serving,
)
from flightmode.operations.checks.locales import plan_locales
from flightmode.operations.checks.node_identity import nobody_has_forgotten, nobody_has_moved
from flightmode.operations.checks.outdated_copy import is_known_current
from flightmode.operations.checks.ports import check_ports
from flightmode.operations.checks.proxies_heard import wait_for_proxies
from flightmode.operations.clients.requests import Asking, by_operator, carry
from flightmode.operations.clients.ssh import etcd_through, remotes_of
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress import Caution, Provisioned, Report
from flightmode.operations.rollout.close_etcd import close_etcd
from flightmode.operations.rollout.databases import Databases, plan_databases
from flightmode.operations.rollout.fresh_machines import Agrees, update_fresh
from flightmode.operations.rollout.order_keys import OrderKeyChange
from flightmode.operations.rollout.restarts import in_turn, standbys_first
from flightmode.parts.app.operations.release_check import verify_release
from flightmode.parts.app.operations.rollout_steps import AppUpdate
from flightmode.parts.entry.operations.remove_entries import remove_entries
from flightmode.parts.entry.provision.units import HAPROXY
from flightmode.provision.apply import Say, carry_out, plan_all
from flightmode.provision.bundle import bundle_of, end_soon, to_keep
from flightmode.provision.desired import FENCE as FENCE_UNIT
from flightmode.provision.desired import File, Owned, Wanted
from flightmode.provision.from_backup import FromBackup, from_backup, outcome_in
from flightmode.provision.parts import wanted
from flightmode.provision.plan import Plan
from flightmode.provision.release.wheels import Release, build
from flightmode.provision.rollout.etcd_members import get_votes
from flightmode.provision.rollout.host_order import in_two
from flightmode.provision.run_report import timing
from flightmode.provision.step import AppWork
from flightmode.remote.port import Remote
from flightmode.repository.settings import PASSPHRASE

Amend = Callable[[list[Plan]], list[Plan]]
"""Adds steps of its own to the hosts' plans."""


@dataclass(frozen=True, slots=True)
class _Planned:
    hosts: Sequence[Wanted]
    remotes: Mapping[str, Remote]
    release: Release
    plans: Sequence[Plan]


async def plans_of(here: ClusterDir, names: Sequence[str], report: Report) -> Sequence[Plan]:
    """Return the steps that `provision` would run.

    Changes nothing, and raises like `provision`.
    """
    async with _planned(here, names, {}, report) as planned:
        has_server = any(_has_postgres(here, name) for name in names)
        return [*planned.plans, *(await plan_databases(here, report) if has_server else ())]


async def provision(
    here: ClusterDir,
    names: Sequence[str],
    *,
    extra: Mapping[str, tuple[File, ...]] = MappingProxyType({}),
    lost: Collection[str] = (),
    backup: FromBackup | None = None,
    amend: Amend = list,
    updates: Agrees | None = None,
    during_flight: bool,
    wait_s: float,
    report: Report,
) -> bool:
    """Make these machines match flightmode.toml, and report `Provisioned` at the end.

    Returns whether the cluster is new.  `extra` has additional files for a machine that joins etcd.
    Nobody waits for the nodes in `lost`.  A new cluster starts from `backup`.  `updates` is asked
    about Debian's updates for fresh nodes.  `during_flight` allows a run while the owner flies.
    Raises RequestWrong, HostUnfit, HostUnreachable, HostRefused, StepFailed, RequestUnfinished,
    EntryUnfinished.
    """
    began_s = time.monotonic()
    if backup is not None:
        _check_passphrase(here)
    databases = Databases(here, wait_s, report, any(_has_postgres(here, n) for n in names), lost)
    planning = partial(_planned, here, names, extra, report, lost)
    async with _updated(here, planning, updates, report) as planned:
        stepped_s, heard, plans = time.monotonic(), list[Progress](), amend(list(planned.plans))
        hear = partial(_hear, heard, report)
        does = partial(carry_out, remotes=planned.remotes, release=planned.release, say=hear)
        plans = plans if backup is None else from_backup(here.config, plans, backup)
        await databases.before(during_flight=during_flight)
        await bring(
            here, plans, does, hear, joining=[*extra], during_flight=during_flight, wait_s=wait_s
        )
    settled_s = time.monotonic()
    steps = databases.steps + sum(len(each.steps) for each in plans)
    leaving = [host for host, each in zip(planned.hosts, plans, strict=True) if each.loses_entry]
    report(_done(steps, plans))
    with firewalls_named(plans):
        await _settled(here, names, wait_s, lost)
        steps += await _generate_restored_locales(here, planned, plans, report)
        steps += await databases.after(replaces_node=bool(extra))
        await wait_until_serving(here, planned.hosts, wait_s)
    if {*here.config.nodes, *here.config.provision.apps} <= set(names):
        steps += await close_etcd(here, wait_s=wait_s, report=report)
    app = AppUpdate(here, list(zip(planned.hosts, plans, strict=True)), report, lost)
    steps += await (app.bring_to_successor() if extra else app.bring())
    removed = await remove_entries(here, leaving, wait_s=wait_s, report=report)
    steps += await app.remove(keep=removed.kept)
    steps += await _finish_release(here, planned, report)
    await wait_for_proxies(here, names, wait_s, report)
    status = await _wait_for_status(here, wait_s, lost, has_newcomer=bool(extra))
    ended_s = time.monotonic()
    took = timing(heard, began_s=began_s, stepped_s=stepped_s, settled_s=settled_s, ended_s=ended_s)
    report(Provisioned(steps + removed.steps, took, status, tuple(sorted(lost))))
    _last_words(app, plans, heard)
    if not extra:  # The replacement of a node must be able to finish.
        removed.check(here)
    return here.config.nodes.keys() <= set(names) and not any(e.has_database for e in plans)


async def _finish_release(here: ClusterDir, planned: _Planned, report: Report) -> int:
    """Verify the release.  Once all machines have it, orders need a signature.  Counts steps."""
    await verify_release(here, planned.hosts, planned.release.name, report, spared=[FENCE])
    if not {*here.machines} <= {each.name for each in planned.hosts}:
        return 0
    return await OrderKeyChange(here, report).refuse_unsigned()


async def _generate_restored_locales(
    here: ClusterDir, planned: _Planned, done: Sequence[Plan], report: Report
) -> int:
    """Only the running server can say which locales a backup needs.  Returns the steps' number.

    This also covers a run that continues after a restore, when no server answered at first.
    """
    if not any(step.title == f"start {FENCE_UNIT}" for each in done for step in each.steps):
        return 0
    hosts = [each for each in planned.hosts if _has_postgres(here, each.name)]
    async with remotes_of(here, hosts) as remotes:
        empty = [Plan(each.name, (), (), has_database=True) for each in hosts]
        plans = await plan_locales(here.config, empty, remotes, report)
        await carry_out(plans, remotes, planned.release, report)
    return sum(len(each.steps) for each in plans)


async def _wait_for_status(
    here: ClusterDir, wait_s: float, lost: Collection[str], *, has_newcomer: bool
) -> dict[str, Any]:
    if has_newcomer:
        await wait_for_newcomer(here, wait_s)
    return await wait_until_healthy(here, wait_s, partial(lacks, lost=lost))


def _hear(heard: list[Progress], report: Report, step: Progress) -> None:
    heard.append(step)
    report(step)


def _last_words(app: AppUpdate, plans: Sequence[Plan], heard: Sequence[Progress]) -> None:
    here, report = app.here, app.report
    for line in outcome_in(heard):
        report(Caution(line))
    # The deploy comes first: an entry serves nobody without the application.
    for words in app.what_is_next():
        report(words)
    if begun := [each.name for each in plans if starts_entry(each)]:
        report(what_is_next(here, begun))


def _done(steps: int, plans: Sequence[Plan]) -> str:
    if not steps and any(map(_disturbs_app, plans)):
        return "the application has changes"
    if not steps and (leaving := [each.name for each in plans if each.loses_entry]):
        return f"only the web entry of {' and '.join(leaving)} must go"
    return f"{counted(steps, 'step')} done" if steps else "nothing to do: everything is up to date"


def _disturbs_app(plan: Plan) -> bool:
    return plan.app in (AppWork.RESTART, AppWork.REMOVE)


def starts_entry(plan: Plan) -> bool:
    """Whether the plan starts an entry that did not run."""
    return any(step.title == f"start {HAPROXY}" for step in plan.steps)


def what_is_next(here: ClusterDir, machines: Sequence[str]) -> str:
    """Say what the user must do before customers are served through these new entries."""
    entry, names = here.config.entry, " and ".join(machines)
    start = (
        f"Start your application on {names}, listening on 127.0.0.1:{entry.port}.\n"
        f"     {entry.health_path} must answer {entry.health_status}, without the database."
    )
    steps = [
        *([] if here.config.app.command else [start]),
        *([] if entry.dns.provider else ["Point the DNS records of your domains at the entry."]),
        f"flightmode entry --config {typed(here.path)}",
    ]
    listed = (f"\n  {number}. {step}" for number, step in enumerate(steps, start=1))
    return f"The web entry runs on {names}. Next:{''.join(listed)}"


async def bring(
    here: ClusterDir,
    plans: Sequence[Plan],
    does: Callable[[Sequence[Plan]], Awaitable[None]],
    say: Say,
    *,
    joining: Collection[str] = (),
    during_flight: bool,
    wait_s: float,
) -> None:
    """Run all steps, with the restarts last and on one host at a time.

    `joining` are the nodes whose etcd members have no vote yet.  They get it before the restarts,
    which briefly take members away.  Raises RequestWrong before the first step if the owner of a
    running cluster may be flying.
    """
    if any(each.steps or _disturbs_app(each) for each in plans):
        is_new = not any(each.has_database for each in plans)
        await nobody_flies(here, during_flight=during_flight, is_new=is_new)
    halves = [in_two(each) for each in await standbys_first(here, plans, does)]
    await does([at_once for at_once, _ in halves])
    if joining:
        others = [each.name for each in plans if each.name in here.config.nodes.keys() - {*joining}]
        async with etcd_through(here, others) as store:
            await get_votes(store.members, here.config, joining, wait_s)
    await in_turn(here, [later for _, later in halves], does, say, wait_s=wait_s)


def _check_passphrase(here: ClusterDir) -> None:
    """Raise BundleMissing if the backups' passphrase is missing.  A new one would open nothing."""
    path = here.path.absolute().parent / "secrets" / PASSPHRASE
    if not path.exists():
        text = f"{path} is missing: restore it from the copy that you kept elsewhere"
        raise BundleMissing(text, hint=f"ls -l {path.parent}")


@asynccontextmanager
async def _updated(
    here: ClusterDir,
    planning: Callable[[], AbstractAsyncContextManager[_Planned]],
    updates: Agrees | None,
    report: Report,
) -> AsyncIterator[_Planned]:
    """Plan, which refuses unsuitable machines, and then offer updates.

    A question takes time, and an update may reboot.  So after either, connect and plan again.
    """
    async with planning() as planned:
        if updates is None or not await update_fresh(here, planned.hosts, updates, report):
            yield planned
            return
    async with planning() as planned:
        yield planned


@asynccontextmanager
async def _planned(
    here: ClusterDir,
    names: Sequence[str],
    extra: Mapping[str, tuple[File, ...]],
    report: Report,
    lost: Collection[str] = (),
) -> AsyncIterator[_Planned]:
    known = await nobody_has_moved(here, lost)
    # A new machine knows no change of a password, so its own plan would notice nothing.
    if not any(_has_postgres(here, name) for name in names) and not await is_known_current(here):
        report(Caution("No database node could confirm that these passwords are the newest."))
    config, toml = here.config, here.path.absolute()
    keep = to_keep(config, toml)
    hosts = [_with(wanted(config, n, bundle_of(config, toml, n)), extra.get(n, ())) for n in names]
    if keep is not None:
        report(Caution(keep))
    for words in end_soon(config, toml, names):
        report(Caution(f"{words}: flightmode certs renew --config {here.path}"))
    async with remotes_of(here, hosts) as remotes:
        report(f"checking {', '.join(names)} and building the Flightmode packages")
        release = await asyncio.to_thread(build)
        plans = await plan_all(config, hosts, remotes, release)
        await nobody_has_forgotten(here, known, remotes)
        await check_ports(config, hosts, remotes, report)
        plans = await plan_locales(config, plans, remotes, report)
        yield _Planned(hosts, remotes, release, plans)


async def _settled(
    here: ClusterDir, names: Sequence[str], wait_s: float, lost: Collection[str]
) -> None:
    """Reload every PostgreSQL, and wait until the cluster is healthy.

    It reloads even if this run wrote nothing, because an earlier run may have been interrupted
    between writing and reloading.
    """
    lacking = partial(lacks, lost=lost)
    await wait_until_healthy(here, wait_s, lacking)
    again = [name for name in names if _has_postgres(here, name)]
    if not again:
        return
    async with by_operator(here, here.tls(None, None)) as cluster:
        for name in again:
            await carry(cluster, Asking("/reload", {"node": name}, wait_s))
    await quiet(here, wait_s, lacking)


def _has_postgres(here: ClusterDir, name: str) -> bool:
    node = here.config.nodes.get(name)
    return node is not None and node.kind is NodeKind.DATABASE


def _with(host: Wanted, files: tuple[File, ...]) -> Wanted:
    rooms = {str(Path(file.path).parent): Owned(0o755, "root:root") for file in files}
    return replace(host, files=(*files, *host.files), directories={**host.directories, **rooms})
