"""Reinstalls a node: a bare machine with the same name, at the address in flightmode.toml.

The start is recorded in `leaving/`, with the ID of the old etcd member.  From then on, only
`flightmode node finish` or the same command continues.

A second node may be lost at the same time.  If it is still a member of etcd, the reinstall runs
without it, and it is updated later.  If the operator has removed it from etcd, it is replaced next.
"""

import asyncio
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager

from flightmode.errors import (
    BundleMissing,
    FlightmodeError,
    HostKeyChanged,
    HostRefused,
    HostUnfit,
    HostUnreachable,
    RequestWrong,
)
from flightmode.model.cluster.member import NodeKind
from flightmode.model.monitoring.status import Status
from flightmode.operations.checks.collation_change import check_collations
from flightmode.operations.checks.missing_locales import check_locales
from flightmode.operations.checks.node_identity import check_etcd_data_present, refuse_moved_nodes
from flightmode.operations.checks.port_connectivity import check_ports
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.operations.local.unfinished_node_replacements import (
    mark_replaced,
    record_left_secrets,
    reinstall_record_path,
    warn_of_left_secrets,
    write_record,
)
from flightmode.operations.nodes.only_copy_check import check_data_dispensable
from flightmode.operations.rollout.machine_access_interface import ClusterAccess
from flightmode.operations.rollout.trust_new_ca import report_remaining_commands
from flightmode.pki.app_certificates import find_missing_ca_key
from flightmode.pki.revocation import revoke_node_certificates
from flightmode.process import durable_write
from flightmode.provision.apply import plan_all_hosts, run_plans
from flightmode.provision.desired.desired_state import DesiredHost
from flightmode.provision.desired_with_parts import build_desired_host
from flightmode.provision.host_file_bundle import list_expiry_warnings, load_host_bundle
from flightmode.provision.release.wheels import NOTHING_NEW
from flightmode.provision.rollout.reconcile_etcd_members import (
    HELD,
    OFFERED,
    add_member,
    build_join_drop_in,
    describe_moved_nodes,
    find_member_id,
    find_version_conflict,
    list_members,
    nodes_without_member,
    parse_member_id,
    plan_data_cleanup,
)
from flightmode.remote.known_hosts import forget_host_key
from flightmode.remote.port import RemoteHost
from flightmode.shell_template import sh
from flightmode.store.etcd_members import EtcdHealth, EtcdMember

_NONE = "none"


async def begin_reinstall(
    cluster_dir: ClusterDir,
    name: str,
    access: ClusterAccess,
    *,
    force: bool,
    wait_s: float,
    report: Report,
    drop_commits: bool = False,
    reindex_later: bool = False,
) -> None:
    """Begin or resume a reinstall, and finish it.

    Nothing changes until the machine has passed its checks and the start is recorded.  Until then,
    the old machine's host key stays pinned.

    Raises RequestWrong, BundleMissing, CertificateInvalid, HostUnfit, HostUnreachable,
    and what `provision` raises.
    """
    record = reinstall_record_path(cluster_dir.path, name)
    status = None if record.exists() else await access.fetch_status(cluster_dir)
    if status is not None:
        check_replaceable(status, name, force=force)
        report(check_data_dispensable(status, name, drop_commits=drop_commits, is_leaving=True))
        require_ca_key(cluster_dir, name)
    list_expiry_warnings(cluster_dir.config, cluster_dir.path.absolute(), cluster_dir.config.nodes)
    with _accept_new_host_key(cluster_dir, name):
        there, _ = await probe_nodes(access, cluster_dir, name)
        async with access.connect_to_etcd(cluster_dir, there) as members:
            known = await list_members(members)
        if status is not None:
            check_quorum_without(status, known, cluster_dir, name)
            # The new node clones from the primary, so the primary's machine must be updated too.
            there.append(str(status.writes))
        others = [each for each in cluster_dir.config.nodes if each in there and find_member_id(known, each)]
        if status is not None:
            host = load_desired_host(cluster_dir, name)
            await check_new_collations(access, cluster_dir, cluster_dir, host, report, reindex_later=reindex_later)
        await check_new_machine(access, cluster_dir, name, others, report)
        if status is not None:
            gone = find_member_id(known, name)
            replace_old_certificate(cluster_dir, name)
            write_record(record, _NONE if gone is None else f"{gone:x}")
    await finish_reinstall(cluster_dir, name, access, wait_s=wait_s, report=report)


@contextmanager
def _accept_new_host_key(cluster_dir: ClusterDir, name: str) -> Iterator[None]:
    """Accept the machine's new host key, and restore the old one if the block fails.

    Otherwise a later `provision` would mistake the new machine for the old one.
    """
    known = cluster_dir.known_hosts
    before = known.read_text() if known.exists() else ""
    forget_host_key(known, cluster_dir.config.nodes[name].host)
    try:
        yield
    except BaseException:
        durable_write.write_file(known.resolve(), before, 0o644)
        raise


async def finish_reinstall(
    cluster_dir: ClusterDir, name: str, access: ClusterAccess, *, wait_s: float, report: Report
) -> None:
    """Finish a reinstall that has begun.  May be repeated after any failure."""
    record = reinstall_record_path(cluster_dir.path, cluster_dir.require_node(name))
    said = record.read_text().strip()
    gone = None if said == _NONE else int(said, 16)
    held = await read_etcd_member_id(access, cluster_dir, name)
    there, away = await probe_nodes(access, cluster_dir, name)
    apps = await list_reachable_apps(access, cluster_dir, report=report)
    async with access.connect_to_etcd(cluster_dir, there) as members:
        if gone is not None and gone == find_member_id(await list_members(members), name):
            # Check again: the node may have become the primary since the command began.
            check_replaceable(await access.fetch_status(cluster_dir), name, force=True)
        member = await add_member(members, cluster_dir.config, name, gone=gone, held=held)
    report(f"{name}: etcd now expects it as a new member")
    cleared = None
    while cleared != member:
        await clear_old_etcd_state(access, cluster_dir, {name: member}, report=report)
        # An etcd that was just starting there may have joined as this member, which has now lost its log.
        async with access.connect_to_etcd(cluster_dir, there) as members:
            cleared, member = member, await add_member(members, cluster_dir.config, name, held=held)
            known = await list_members(members)
    lost = nodes_without_member(known, cluster_dir.config)
    report_skipped_machines({each: why for each, why in away.items() if each not in lost}, report)
    names = [each for each in cluster_dir.config.nodes if each in {name, *there} - lost]
    extra = {name: (build_join_drop_in(member, known, cluster_dir.config),)}
    await access.provision(cluster_dir, [*names, *apps], extra=extra, wait_s=wait_s, report=report)
    mark_replaced(cluster_dir.path, name)
    record_left_secrets(cluster_dir.path, name)
    warn_of_left_secrets(name, report)
    durable_write.remove_file(record)
    report_lost_nodes(cluster_dir, lost, report)


def require_ca_key(cluster_dir: ClusterDir, name: str) -> None:
    """Raise BundleMissing without the CA's key, because the old disk would keep the rights of a node."""
    key = find_missing_ca_key(cluster_dir.home)
    if key is not None:
        text = f"revoking the certificate on the old disk of {name} needs {key}. "
        text += "Put that file back for this one run. If it is lost, regain the cluster's directory"
        raise BundleMissing(text, hint="flightmode regain --help", changed_nothing=True)


def replace_old_certificate(cluster_dir: ClusterDir, name: str) -> None:
    """Revoke the certificate on this node's old disk, and issue another.  The next `provision` installs both."""
    revoke_node_certificates(cluster_dir.home, name, new_host=cluster_dir.config.nodes[name].host)


def report_lost_nodes(cluster_dir: ClusterDir, lost: Collection[str], report: Report) -> None:
    """Report the commands that replace the nodes that are still lost."""
    for name in sorted(lost):
        next_ = sh(t"flightmode node replace {name} --config {cluster_dir.path}")
        report(Caution(f"{name} is still lost. Once it has a new machine: {next_}"))
    report_remaining_commands(cluster_dir, report)


async def read_etcd_member_id(access: ClusterAccess, cluster_dir: ClusterDir, name: str) -> int | None:
    """Return the ID of the etcd member whose data the machine has, if any.

    Raises HostUnreachable.
    """
    async with access.connect_to_hosts(cluster_dir, [load_desired_host(cluster_dir, name)]) as remotes:
        return parse_member_id((await remotes[name].run(HELD)).out)


async def list_reachable_apps(access: ClusterAccess, cluster_dir: ClusterDir, *, report: Report) -> list[str]:
    """Return the application machines that answer.

    One that is off is skipped, and updated later.
    """
    there, away = await _probe_machines(access, cluster_dir, [*cluster_dir.config.provision.apps])
    report_skipped_machines(away, report)
    return there


async def probe_nodes(access: ClusterAccess, cluster_dir: ClusterDir, but: str | None = None) -> _Answering:
    """Return which nodes' machines answer, except `but`, and the errors of the others.

    Raises HostUnreachable, HostRefused or HostKeyChanged if none answers.
    """
    others = [each for each in cluster_dir.config.nodes if each != but]
    there, away = await _probe_machines(access, cluster_dir, others)
    if not there:
        raise away[others[-1]]
    return there, away


_Answering = tuple[list[str], Mapping[str, FlightmodeError]]
"""The machines that answer, and the errors of the others."""


async def _probe_machines(access: ClusterAccess, cluster_dir: ClusterDir, names: Sequence[str]) -> _Answering:
    async def look(name: str) -> FlightmodeError | None:
        try:
            async with access.connect_to_hosts(cluster_dir, [load_desired_host(cluster_dir, name)]):
                return None
        except (HostUnreachable, HostRefused, HostKeyChanged) as away:
            return away

    # Connect in parallel, because a host that is off costs a whole timeout.
    found = dict(zip(names, await asyncio.gather(*map(look, names)), strict=True))
    away = {name: failure for name, failure in found.items() if failure is not None}
    return [name for name in names if name not in away], away


def report_skipped_machines(away: Mapping[str, FlightmodeError], report: Report) -> None:
    """Report which machines were skipped, and why."""
    for name, failure in away.items():
        report(f"skipped {name}; update it later with `flightmode provision`: {failure.message}")


async def check_new_machine(
    access: ClusterAccess, cluster_dir: ClusterDir, name: str, others: Sequence[str], report: Report
) -> None:
    """Check the new machine, and all that must be updated for it, as `provision` will.

    Also checks that its etcd version can join, because the old member is removed before the new one
    starts, and gets their release ready.  Raises HostUnfit, HostUnreachable, StepFailed.
    """
    hosts = [load_desired_host(cluster_dir, each) for each in (name, *others)]
    apps, _ = await _probe_machines(access, cluster_dir, [*cluster_dir.config.provision.apps])
    with_apps = [*hosts, *(load_desired_host(cluster_dir, each) for each in apps)]
    list_expiry_warnings(cluster_dir.config, cluster_dir.path.absolute(), [each.name for each in with_apps])
    async with access.connect_to_etcd(cluster_dir, others) as members:
        health = await members.health()
        # A member that answers has not lost its data.
        is_well = all(isinstance(each, EtcdHealth) for each in health.values())
        known = () if is_well else await list_members(members)
    async with access.connect_to_hosts(cluster_dir, with_apps) as remotes:
        await plan_all_hosts(cluster_dir.config, with_apps, remotes, NOTHING_NEW)
        await check_etcd_data_present(cluster_dir, known, {each: remotes[each] for each in others})
        await check_ports(cluster_dir.config, with_apps, remotes, report)
        await check_locales(cluster_dir.config, name, others, remotes, report)
        await check_etcd_version(name, remotes[name], health.values())
    # Now, because a build may take minutes or fail, and the old node is still there.
    await access.prepare_release(cluster_dir, with_apps, report)


async def check_new_collations(
    access: ClusterAccess, now: ClusterDir, then: ClusterDir, host: DesiredHost, report: Report, *, reindex_later: bool
) -> None:
    """Compare a database node of `then` with the primary of `now`.  Raises like `check_collations`."""
    if then.config.nodes[host.name].kind is not NodeKind.DATABASE:
        return
    primary = (await access.fetch_status(now)).writes
    if primary is None:
        raise RequestWrong("no node accepts writes: there is no primary to copy from", hint="flightmode why")
    async with (
        access.connect_to_hosts(now, [load_desired_host(now, primary)]) as old,
        access.connect_to_hosts(then, [host]) as new,
    ):
        await check_collations(now.config, primary, host.name, {**old, **new}, report, reindex_later=reindex_later)


async def check_etcd_version(name: str, remote: RemoteHost, health: Iterable[object]) -> None:
    """Raise HostUnfit if this machine would get an etcd that can't join the members in `health`."""
    versions = (each.version for each in health if isinstance(each, EtcdHealth))
    if (wrong := find_version_conflict((await remote.run(OFFERED)).out, versions)) is not None:
        raise HostUnfit(f"{name} {wrong}", changed_nothing=True)


async def clear_old_etcd_state(
    access: ClusterAccess, cluster_dir: ClusterDir, newcomers: Mapping[str, int], *, report: Report
) -> None:
    """Clear away old state that would keep these new etcd members from starting."""
    hosts = [load_desired_host(cluster_dir, name) for name in newcomers]
    plans = [plan_data_cleanup(name, member) for name, member in newcomers.items()]
    async with access.connect_to_hosts(cluster_dir, hosts) as remotes:
        await run_plans(plans, remotes, NOTHING_NEW, report)


def check_quorum_without(status: Status, known: Sequence[EtcdMember], cluster_dir: ClusterDir, name: str) -> None:
    """Raise RequestWrong if etcd would lose its quorum without that member,
    or another node has moved."""
    theirs = describe_moved_nodes(known, cluster_dir.config)
    if {each.name for each in known if each.name} <= cluster_dir.config.nodes.keys():
        # This node may change its address.  But if etcd has a node that the file lacks, an edit has
        # renamed it, and the new member would be one too many.
        theirs = {each: how for each, how in theirs.items() if each != name}
    refuse_moved_nodes(theirs, known)
    silent = [n.name for n in status.nodes if not n.heard and n.name != name]
    needed = [each for each in silent if find_member_id(known, each) is not None]
    if needed:
        text = f"no answer from {' and '.join(needed)}, and etcd can't lose {name} as well: "
        text += "start that machine first"
        raise RequestWrong(text, hint=sh(t"flightmode status --config {cluster_dir.path}"))


def check_replaceable(status: Status, name: str, *, force: bool) -> None:
    """Raise RequestWrong if the node is the primary or still responds,
    or no primary can be cloned."""
    silent = [node.name for node in status.nodes if not node.heard]
    if not status.store_reachable and len(silent) > 1:
        text = (
            f"{' and '.join(silent)} are silent, and a single machine has no quorum: start one of "
            "them. If both are lost for good, first recover etcd without them"
        )
        raise RequestWrong(text, hint="flightmode explain etcd-lost-two-members")
    if status.writes is None:
        text = f"no node accepts writes ({status.route}): there is no primary to copy from"
        raise RequestWrong(text, hint="flightmode why")
    heard = any(node.name == name and node.heard for node in status.nodes)
    if status.writes == name and not heard:
        text = f"{name} is the primary and is silent: fail over to another node first"
        raise RequestWrong(text, hint="flightmode failover --help")
    if status.writes == name:
        text = f"{name} is the primary: to replace its machine, switch over to another node first"
        raise RequestWrong(text, hint="flightmode switchover")
    if not force and heard:
        text = (
            f"{name} still responds: its etcd member would be removed while it runs. Use --by to "
            "replace it with another machine, or --force to reuse this machine with empty etcd data"
        )
        raise RequestWrong(text, hint="flightmode node replace --help")


def load_desired_host(cluster_dir: ClusterDir, name: str) -> DesiredHost:
    """Return the desired state of that node's or application's machine."""
    return build_desired_host(
        cluster_dir.config, name, load_host_bundle(cluster_dir.config, cluster_dir.path.absolute(), name)
    )
