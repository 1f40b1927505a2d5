"""Whether nodes, etcd and proxies are healthy.  Green means that one failure costs nothing."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import suppress
from functools import partial

from flightmode.errors import ClusterTooOld, FlightmodeError, RecordUnreadable, RequestUnfinished
from flightmode.health.external_service_checks import ServiceUnproved
from flightmode.health.finding_codes import EtcdVoteMissing, ProxyCutOff, SettingsDiffer, Unseen
from flightmode.model.monitoring.status import Status
from flightmode.model.text.plural import format_count
from flightmode.operations.clients.api import StatusAnswer, fetch_freshest_status, fetch_statuses
from flightmode.operations.clients.ssh import connect_to_hosts, tunnel_to_etcd
from flightmode.operations.clients.submit_and_await_request import operator_client
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Report
from flightmode.polling import Poll
from flightmode.provision.desired.desired_state import DesiredHost
from flightmode.provision.rollout.reconcile_etcd_members import nodes_without_member
from flightmode.provision.service_probes.service_health_scripts import (
    parse_service_problems,
    render_entry_check,
    render_service_check,
)
from flightmode.shell_template import sh
from flightmode.store.etcd_members import EtcdHealth

QUIET_S = 2.0
"""How long the cluster must stay healthy before the next machine's turn.  A standby that has just
begun to restart stays in the sync set for a moment."""
_POLL_S = 0.5
_ASK_WITHIN_S = 60.0
_NEWCOMER_S = 45.0
_OF_A_NEWCOMER = (EtcdVoteMissing.code, ServiceUnproved.code, Unseen.code, ProxyCutOff.code, SettingsDiffer.code)


def list_health_problems(status: Status, lost: Collection[str] = ()) -> tuple[str, ...]:
    """List what the cluster lacks, according to its status.  Empty if its nodes are healthy.

    The nodes in `lost` are ignored.
    """
    if status.writes is None:
        return (status.route,)
    found = []
    if not status.store_reachable:
        found.append(f"etcd does not answer {status.node}")
    nodes = [node for node in status.nodes if node.name not in lost]
    found += [f"{node.name} is silent" for node in nodes if not node.heard]
    databases = [node for node in nodes if node.kind != "witness"]
    standbys = [node for node in databases if node.name != status.writes]
    found += [f"{node.name} is not streaming" for node in standbys if not node.streaming]
    if standbys and not any(node.sync for node in standbys):
        found.append("no standby holds every commit")
    return tuple(found)


Lacking = Callable[[Status], tuple[str, ...]]
"""A function that lists what a cluster lacks, from its status."""


async def fetch_status(cluster_dir: ClusterDir) -> Status:
    """Return the status from the best informed node.  Raises NodeUnreachable and related errors."""
    return (await _fetch_status_answer(cluster_dir)).status


async def _fetch_status_answer(cluster_dir: ClusterDir) -> StatusAnswer:
    async with operator_client(cluster_dir, cluster_dir.find_operator_cert(None, None)) as cluster:
        return await fetch_freshest_status(cluster)


async def wait_until_healthy(
    cluster_dir: ClusterDir, wait_s: float, lacking: Lacking = list_health_problems
) -> StatusAnswer:
    """Wait until `lacking` finds nothing, and return the status.  Raises RequestUnfinished."""
    found: list[StatusAnswer] = []

    async def look() -> tuple[str, ...]:
        found[:] = [await _fetch_status_answer(cluster_dir)]
        return lacking(found[0].status)

    await _poll_until_no_problems(cluster_dir, look, wait_s)
    return found[0]


async def wait_until_agent_answers(cluster_dir: ClusterDir, name: str, wait_s: float) -> None:
    """Wait until that node's own agent answers.  Raises RequestUnfinished.

    What other nodes report may be from before its restart,
    and systemd only knows that a process exists.
    """
    async with operator_client(cluster_dir, cluster_dir.find_operator_cert(None, None), name) as cluster:

        async def look() -> tuple[str, ...]:
            # Any answer will do.  Other checks judge the cluster's state.
            await cluster.get(name, "/status")
            return ()

        await _poll_until_no_problems(cluster_dir, look, wait_s)


async def wait_until_serving(cluster_dir: ClusterDir, hosts: Sequence[DesiredHost], wait_s: float) -> None:
    """Wait until every unit of these machines runs, etcd's members are well, and proxies answer.

    Raises RequestUnfinished; HostUnreachable, HostRefused.
    """

    async def look() -> tuple[str, ...]:
        async with connect_to_hosts(cluster_dir, hosts) as remotes:
            answers = await asyncio.gather(
                *(
                    remotes[each.name].run(render_service_check(cluster_dir.config, each), within_s=_ASK_WITHIN_S)
                    for each in hosts
                )
            )
        told = [
            f"{host.name}: {words}"
            for host, answer in zip(hosts, answers, strict=True)
            for words in parse_service_problems(answer.out)
        ]
        return (
            *told,
            *await _list_etcd_problems(cluster_dir, [h.name for h in hosts if h.name in cluster_dir.config.nodes]),
        )

    await _poll_until_no_problems(cluster_dir, look, wait_s)


async def wait_for_entries(cluster_dir: ClusterDir, hosts: Sequence[DesiredHost], wait_s: float) -> None:
    """Wait until each HAProxy on these machines has the settings that its machine was given.

    Raises RequestUnfinished; HostUnreachable, HostRefused.
    """
    hosts = [each for each in hosts if each.has_entry]

    async def look() -> tuple[str, ...]:
        told = []
        async with connect_to_hosts(cluster_dir, hosts) as remotes:
            for each in hosts:
                answer = await remotes[each.name].run(
                    render_entry_check(cluster_dir.config, each), within_s=_ASK_WITHIN_S
                )
                told += [f"{each.name}: {words}" for words in parse_service_problems(answer.out)]
        return tuple(told)

    if hosts:
        await _poll_until_no_problems(cluster_dir, look, wait_s)


async def wait_for_new_member(cluster_dir: ClusterDir, wait_s: float, report: Report) -> None:
    """Wait until no node doubts a new node's etcd member or lacks its proofs and self-checks, for 45 s at most.

    These pass by themselves.  If they don't, `status` shows them.
    """
    within_s, has_told = min(wait_s, _NEWCOMER_S), False

    async def look() -> tuple[str, ...]:
        nonlocal has_told
        async with operator_client(cluster_dir, cluster_dir.find_operator_cert(None, None)) as cluster:
            answers = await fetch_statuses(cluster)
        codes = (found.code for each in answers for found in each.status.findings)
        doubts = tuple(code for code in codes if code in _OF_A_NEWCOMER)
        if doubts and not has_told:
            has_told = True
            report(f"waiting up to {within_s:.0f} s for the nodes to check etcd and the outside services")
        return doubts

    with suppress(RequestUnfinished):
        await _poll_until_no_problems(cluster_dir, look, within_s)


async def is_etcd_healthy(cluster_dir: ClusterDir, nodes: Sequence[str], wait_s: float) -> bool:
    """Whether the etcd members of these nodes become healthy within `wait_s`."""
    try:
        await _poll_until_no_problems(cluster_dir, partial(_list_etcd_problems, cluster_dir, nodes), wait_s)
    except RequestUnfinished:
        return False
    return True


async def wait_until_stable(cluster_dir: ClusterDir, wait_s: float, lacking: Lacking = list_health_problems) -> Status:
    """Wait until `lacking` has found nothing for `QUIET_S`, and return the status.

    Raises RequestUnfinished.
    """
    began_s = time.monotonic()
    status = (await wait_until_healthy(cluster_dir, wait_s, lacking)).status
    since_s = time.monotonic()
    while time.monotonic() - since_s < QUIET_S:
        await asyncio.sleep(_POLL_S)
        try:
            status = await fetch_status(cluster_dir)
            is_so = not lacking(status)
        except FlightmodeError:
            # Count it as unhealthy.  The wait below then succeeds or reports the error.
            is_so = False
        if not is_so:
            left_s = max(wait_s - (time.monotonic() - began_s), 0.0)
            status = (await wait_until_healthy(cluster_dir, left_s, lacking)).status
            since_s = time.monotonic()
    return status


async def poll_for_primary(cluster_dir: ClusterDir, wait_s: float) -> Status | None:
    """Return the status as soon as it names a primary, or else the last one after `wait_s`.

    Returns None if no node answered the last request.  Raises RecordUnreadable and ClusterTooOld, because callers
    take None for a cluster that is down, and then restart its nodes together.
    """
    found: Status | None = None
    async for _ in Poll(wait_s, _POLL_S):
        try:
            found = await fetch_status(cluster_dir)
        except RecordUnreadable, ClusterTooOld:
            raise
        except FlightmodeError:
            found = None
        if found is not None and found.writes is not None:
            break
    return found


async def _list_etcd_problems(cluster_dir: ClusterDir, nodes: Sequence[str]) -> tuple[str, ...]:
    """List the problems of these nodes' etcd members."""
    if not nodes:
        return ()
    async with tunnel_to_etcd(cluster_dir, nodes) as store:
        health = await store.members.health()
        members = await store.members.list()
    well = sum(isinstance(each, EtcdHealth) and each.leader_id != 0 for each in health.values())
    found = [f"an etcd member has not started: {m.peer_urls}" for m in members if not m.name]
    if well < len(nodes):
        found.append(f"etcd is unhealthy on {len(nodes) - well} of these nodes: {', '.join(nodes)}")
    found += [f"an etcd member has no vote yet: {m.peer_urls}" for m in members if m.learner]
    gone = nodes_without_member(members, cluster_dir.config)
    found += [f"{name} is not a member of etcd" for name in nodes if name in gone]
    if len(members) + len(gone) != len(cluster_dir.config.nodes):
        wanted = format_count(len(cluster_dir.config.nodes), "node")
        found.append(f"etcd has {format_count(len(members), 'member')} for {wanted}")
    return tuple(found)


async def _poll_until_no_problems(
    cluster_dir: ClusterDir, look: Callable[[], Awaitable[tuple[str, ...]]], wait_s: float
) -> None:
    """Poll until `look` finds nothing lacking.  Raises RequestUnfinished with what still is."""
    async for _ in Poll(wait_s, _POLL_S):
        try:
            lacking = await look()
        except FlightmodeError as failure:
            lacking = (failure.message,)
        if not lacking:
            return
    text = f"the cluster is not healthy after {wait_s:.0f} s: {'; '.join(lacking)}"
    raise RequestUnfinished(text, hint=sh(t"flightmode status --config {cluster_dir.path}"))
