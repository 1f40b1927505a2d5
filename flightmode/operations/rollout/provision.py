"""Makes the machines match flightmode.toml, and waits until the cluster is healthy."""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from types import MappingProxyType

from flightmode.backups.pgbackrest.settings import PASSPHRASE
from flightmode.config.backup import Backup
from flightmode.errors import BundleMissing
from flightmode.health.backup_checks import judge_missing_backups
from flightmode.hooks import load_all_hooks
from flightmode.model.cluster.member import NodeKind
from flightmode.model.hosts.host_process_releases import FENCE
from flightmode.model.hosts.provision_progress import ProvisionProgress
from flightmode.model.text.plural import format_count
from flightmode.operations.checks.cluster_health import (
    QUIET_S,
    list_health_problems,
    wait_for_new_member,
    wait_until_healthy,
    wait_until_serving,
    wait_until_stable,
)
from flightmode.operations.checks.firewall_hints import add_firewall_hints
from flightmode.operations.checks.flight_guard import require_no_flight
from flightmode.operations.checks.missing_locales import plan_locales
from flightmode.operations.checks.node_identity import check_etcd_data_present, check_no_node_moved
from flightmode.operations.checks.port_connectivity import check_ports
from flightmode.operations.checks.stale_local_passwords import is_directory_current
from flightmode.operations.checks.storage_change import check_new_storage
from flightmode.operations.checks.verify_running_releases import verify_release
from flightmode.operations.checks.wait_for_proxy_reports import wait_for_proxies
from flightmode.operations.clients.api import StatusAnswer
from flightmode.operations.clients.ssh import connect_to_hosts, tunnel_to_etcd
from flightmode.operations.clients.submit_and_await_request import (
    OperatorRequest,
    await_all_requests,
    operator_client,
    submit_and_wait,
)
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.draft_directory import open_draft
from flightmode.operations.local.progress_events import Caution, Provisioned, Report
from flightmode.operations.rollout.create_databases import DatabaseCreator, plan_databases
from flightmode.operations.rollout.hooks import Rollout, RolloutHooks, finish_rollout, raise_if_unfinished
from flightmode.operations.rollout.initial_os_updates import Agrees, update_fresh_nodes
from flightmode.operations.rollout.revoke_departed_apps import revoke_departed_apps
from flightmode.operations.rollout.revoke_lost_nodes import revoke_lost_nodes, spare_running_cluster
from flightmode.operations.rollout.rolling_restarts import install_on_standbys_first, restart_hosts_in_turn
from flightmode.operations.rollout.take_over_old_witness import (
    preview_witness_takeover,
    remove_carried_wal,
    take_over_old_witness,
)
from flightmode.pki.app_certificates import replace_certificates_with_etcd_access
from flightmode.pki.revocation import list_certified_apps
from flightmode.provision.apply import Say, plan_all_hosts, run_plans
from flightmode.provision.desired.desired_state import FENCE as FENCE_UNIT
from flightmode.provision.desired.desired_state import DesiredFile, DesiredHost, Ownership
from flightmode.provision.desired_with_parts import build_desired_host
from flightmode.provision.host_file_bundle import list_expiry_warnings, load_host_bundle, new_passphrase_warning
from flightmode.provision.plan import HostPlan
from flightmode.provision.plan_cluster_from_backup import BackupStartPoint, add_restore_to_plans, extract_restore_output
from flightmode.provision.release.wheels import FlightmodeRelease, build_release
from flightmode.provision.rollout.host_restart_order import split_off_restarts
from flightmode.provision.rollout.reconcile_etcd_members import promote_learners
from flightmode.provision.run_timing import split_time_by_phase
from flightmode.provision.step import AppWork, list_cautions
from flightmode.remote.port import RemoteHost
from flightmode.shell_template import sh

Amend = Callable[[list[HostPlan]], list[HostPlan]]
"""Adds steps of its own to the hosts' plans."""


@dataclass(frozen=True, slots=True)
class _PlannedRun:
    hosts: Sequence[DesiredHost]
    remotes: Mapping[str, RemoteHost]
    release: FlightmodeRelease
    plans: Sequence[HostPlan]


async def preview_plans(
    cluster_dir: ClusterDir, names: Sequence[str], report: Report, *, backup: BackupStartPoint | None = None
) -> Sequence[HostPlan]:
    """Return the steps that `provision` would run.

    Changes nothing, and raises like `provision`.
    """
    with open_draft(cluster_dir, report) as (draft, say):
        return await _plan_in_draft(draft, names, say, backup=backup)


async def _plan_in_draft(
    cluster_dir: ClusterDir, names: Sequence[str], report: Report, *, backup: BackupStartPoint | None
) -> Sequence[HostPlan]:
    if backup is not None:
        _require_backup_passphrase(cluster_dir)
        if (removal := await preview_witness_takeover(cluster_dir, names, report)) is not None:
            report("after these steps, all machines are set up as a new cluster. Only then can those steps be planned")
            return [removal]
    planning = partial(_connect_and_plan, cluster_dir, names, {}, report)
    async with _plan_with_os_updates(cluster_dir, planning, None, report, backup=backup) as planned:
        has_server = any(_has_postgres(cluster_dir, name) for name in names)
        return [*planned.plans, *(await plan_databases(cluster_dir, report) if has_server else ())]


async def provision(
    cluster_dir: ClusterDir,
    names: Sequence[str],
    *,
    extra: Mapping[str, tuple[DesiredFile, ...]] = MappingProxyType({}),
    lost: Collection[str] = (),
    backup: BackupStartPoint | None = None,
    amend: Amend = list,
    updates: Agrees | None = None,
    despite_findings: bool = False,
    during_flight: bool,
    wait_s: float,
    report: Report,
) -> bool:
    """Make these machines match flightmode.toml, and report `Provisioned` at the end.

    Returns whether the cluster is new.  `extra` has additional files for a machine that joins etcd.  Nobody waits for
    the nodes in `lost`.  A new cluster starts from `backup`.  `updates` is asked about Debian's updates for fresh
    nodes.  `during_flight` allows a run while the owner flies.
    Raises RequestWrong, HostUnfit, HostUnreachable, HostRefused, StepFailed, RequestUnfinished, EntryUnfinished.
    """
    began_s = time.monotonic()
    joins = bool(extra)
    if backup is not None:
        await _prepare_restore(cluster_dir, names, backup, report)
    databases = DatabaseCreator(cluster_dir, wait_s, report, any(_has_postgres(cluster_dir, n) for n in names), lost)
    planning = partial(_connect_and_plan, cluster_dir, names, extra, report, lost)
    async with _plan_with_os_updates(cluster_dir, planning, updates, report, backup=backup) as planned:
        stepped_s, heard, plans = (time.monotonic(), list[ProvisionProgress](), amend(list(planned.plans)))
        hear = partial(_record_and_report, heard, report)
        does = partial(run_plans, remotes=planned.remotes, release=planned.release, say=hear)
        plans = plans if backup is None else add_restore_to_plans(cluster_dir.config, plans, backup)
        await databases.create_before_rollout(during_flight=during_flight)
        await execute_plans(cluster_dir, plans, does, hear, joining=extra, during_flight=during_flight, wait_s=wait_s)
        if backup is not None:
            await remove_carried_wal(cluster_dir, planned.remotes)
    settled_s = time.monotonic()
    steps = databases.steps + sum(len(each.steps) for each in plans)
    quiet_steps = sum(file.keeps_time for each in plans for step in each.steps for file in step.files)
    report(_summarize_work(steps, plans))
    with add_firewall_hints(plans):
        shown_s = await _reload_and_await_health(cluster_dir, names, wait_s, lost, has_changed=steps > quiet_steps)
        steps += await _generate_restored_locales(cluster_dir, planned, plans, report)
        steps += await databases.create_after_rollout(replaces_node=joins)
        await wait_until_serving(cluster_dir, planned.hosts, wait_s)
    done = list(zip(planned.hosts, plans, strict=True))
    rollout = Rollout(cluster_dir, done, wait_s, report, lost, replaces_node=joins, despite_findings=despite_findings)
    parts_steps = await finish_rollout(rollout)
    await verify_release(cluster_dir, planned.hosts, planned.release.name, report, spared=[FENCE])
    await wait_for_proxies(cluster_dir, names, wait_s, report)
    status = await _wait_for_healthy_status(rollout, shown_s, has_changed=joins or steps > quiet_steps)
    ended_s = time.monotonic()
    took = split_time_by_phase(heard, began_s=began_s, stepped_s=stepped_s, settled_s=settled_s, ended_s=ended_s)
    report(Provisioned(steps + parts_steps, took, status.body, tuple(sorted(lost))))
    warn_of_missing_backups(cluster_dir.config.backup, report)
    _report_what_is_left(rollout, heard)
    return cluster_dir.config.nodes.keys() <= set(names) and not any(e.has_database for e in plans)


async def _generate_restored_locales(
    cluster_dir: ClusterDir, planned: _PlannedRun, done: Sequence[HostPlan], report: Report
) -> int:
    """Only the running server can say which locales a backup needs.  Returns the steps' number.

    This also covers a run that continues after a restore, when no server answered at first.
    """
    if not any(step.starts == FENCE_UNIT for each in done for step in each.steps):
        return 0
    hosts = [each for each in planned.hosts if _has_postgres(cluster_dir, each.name)]
    async with connect_to_hosts(cluster_dir, hosts) as remotes:
        empty = [HostPlan(each.name, (), (), has_database=True) for each in hosts]
        plans = await plan_locales(cluster_dir.config, empty, remotes, report)
        await run_plans(plans, remotes, planned.release, report)
    return sum(len(each.steps) for each in plans)


async def _wait_for_healthy_status(run: Rollout, earliest_s: float | None, *, has_changed: bool) -> StatusAnswer:
    if has_changed:
        # A node that was just started or restarted is doubted for a moment, like a new one.
        await wait_for_new_member(run.cluster_dir, run.wait_s, run.report)
    if earliest_s is not None:
        await asyncio.sleep(earliest_s - time.monotonic())
    return await wait_until_healthy(run.cluster_dir, run.wait_s, partial(list_health_problems, lost=run.lost))


def _record_and_report(heard: list[ProvisionProgress], report: Report, step: ProvisionProgress) -> None:
    heard.append(step)
    report(step)


def warn_of_missing_backups(backup: Backup, report: Report) -> None:
    """The status that `provision` shows is an agent's, which does not judge the backups."""
    if backup.kind is None and (finding := judge_missing_backups(are_required=backup.required)).is_concern:
        report(Caution(f"{finding.what}. See: {finding.remedy}"))


def _report_what_is_left(rollout: Rollout, heard: Sequence[ProvisionProgress]) -> None:
    """Name the user's next steps.  Raises a part's error if it has left something."""
    for line in extract_restore_output(heard):
        rollout.report(Caution(line))
    # Backwards, so that the deploy comes first: an entry serves nobody without the application.
    steps = [step for part in reversed(load_all_hooks(RolloutHooks)) for step in part.list_next_steps(rollout)]
    if steps:
        rollout.report("Next:" + "".join(f"\n  {number}. {step}" for number, step in enumerate(steps, start=1)))
    if not rollout.replaces_node:  # The replacement of a node must be able to finish.
        raise_if_unfinished(rollout)


def _summarize_work(steps: int, plans: Sequence[HostPlan]) -> str:
    if not steps and any(map(_restarts_or_removes_app, plans)):
        return "the application has changes"
    if not steps and (leaving := [each.name for each in plans if each.loses_entry]):
        return f"only the web entry of {' and '.join(leaving)} must go"
    return f"{format_count(steps, 'step')} done" if steps else "nothing to do: everything is up to date"


def _restarts_or_removes_app(plan: HostPlan) -> bool:
    return plan.app in (AppWork.RESTART, AppWork.REMOVE)


async def execute_plans(
    cluster_dir: ClusterDir,
    plans: Sequence[HostPlan],
    does: Callable[[Sequence[HostPlan]], Awaitable[None]],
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
    if any(each.steps or _restarts_or_removes_app(each) for each in plans):
        is_new = not any(each.has_database for each in plans)
        await require_no_flight(cluster_dir, during_flight=during_flight, is_new=is_new)
    for part in load_all_hooks(RolloutHooks):
        await part.prepare_update(cluster_dir, plans)
    halves = [split_off_restarts(each) for each in await install_on_standbys_first(cluster_dir, plans, does)]
    await does([at_once for at_once, _ in halves])
    if joining:
        others = [each.name for each in plans if each.name in cluster_dir.config.nodes.keys() - {*joining}]
        async with tunnel_to_etcd(cluster_dir, others) as store:
            await promote_learners(store.members, cluster_dir.config, joining, wait_s)
    await restart_hosts_in_turn(cluster_dir, [later for _, later in halves], does, say, wait_s=wait_s)


async def _prepare_restore(
    cluster_dir: ClusterDir, names: Sequence[str], backup: BackupStartPoint, report: Report
) -> None:
    _require_backup_passphrase(cluster_dir)
    await take_over_old_witness(cluster_dir, names, report, needs_all=backup.at is None and not backup.drop_commits)


def _require_backup_passphrase(cluster_dir: ClusterDir) -> None:
    """Raise BundleMissing if the backups' passphrase is missing.  A new one would open nothing."""
    path = cluster_dir.home / "secrets" / PASSPHRASE
    if not path.exists():
        text = f"{path} is missing: restore it from the copy that you kept elsewhere"
        raise BundleMissing(text, hint=sh(t"ls -l {path.parent}"))


@asynccontextmanager
async def _plan_with_os_updates(
    cluster_dir: ClusterDir,
    planning: Callable[..., AbstractAsyncContextManager[_PlannedRun]],
    updates: Agrees | None,
    report: Report,
    *,
    backup: BackupStartPoint | None,
) -> AsyncIterator[_PlannedRun]:
    """Plan, which refuses unsuitable machines, and then offer updates.

    A question takes time, and an update may reboot.  So after either, or a revocation, connect and plan again.
    The disks are judged only the first time, because a machine is busy after its reboot.
    """
    certified, is_restored = list_certified_apps(cluster_dir.home), backup is not None
    async with planning() as planned:
        may_revoke = backup is None or not await spare_running_cluster(cluster_dir, backup, report)
        has_revoked = may_revoke and await revoke_departed_apps(
            cluster_dir, certified, planned.plans, planned.remotes, report, is_restored=is_restored
        )
        if is_restored and may_revoke:
            has_revoked |= await revoke_lost_nodes(cluster_dir, planned.plans, planned.remotes, report)
        has_updated = updates is not None and await update_fresh_nodes(cluster_dir, planned.hosts, updates, report)
        if not (has_revoked or has_updated):
            yield planned
            return
    async with planning(disks_have_passed=True) as planned:
        yield planned


@asynccontextmanager
async def _connect_and_plan(
    cluster_dir: ClusterDir,
    names: Sequence[str],
    extra: Mapping[str, tuple[DesiredFile, ...]],
    report: Report,
    lost: Collection[str] = (),
    *,
    disks_have_passed: bool = False,
) -> AsyncIterator[_PlannedRun]:
    known = await check_no_node_moved(cluster_dir, lost)
    # A new machine knows no change of a password, so its own plan would notice nothing.
    if not any(_has_postgres(cluster_dir, name) for name in names) and not await is_directory_current(cluster_dir):
        report(Caution("No database node could confirm that these passwords are the newest."))
    config, toml = cluster_dir.config, cluster_dir.path.absolute()
    keep = new_passphrase_warning(config, toml)
    if {*config.nodes, *config.provision.apps} <= set(names):
        replace_certificates_with_etcd_access(cluster_dir.home, config.provision.apps)
    hosts = [
        _add_files_to_host(build_desired_host(config, n, load_host_bundle(config, toml, n)), extra.get(n, ()))
        for n in names
    ]
    if keep is not None:
        report(Caution(keep))
    for words in list_expiry_warnings(config, toml, names):
        report(Caution(f"{words}: {sh(t'flightmode certs renew --config {cluster_dir.path}')}"))
    async with connect_to_hosts(cluster_dir, hosts) as remotes:
        report(f"checking {', '.join(names)} and building the Flightmode packages")
        release = await asyncio.to_thread(build_release)
        plans = await plan_all_hosts(
            config, hosts, remotes, release, is_preview=cluster_dir.is_draft, disks_have_passed=disks_have_passed
        )
        for words in list_cautions(plans):
            report(Caution(words))
        await check_etcd_data_present(cluster_dir, known, remotes)
        await _check_storage_of_changed_nodes(cluster_dir, plans, report)
        await check_ports(config, hosts, remotes, report, is_preview=cluster_dir.is_draft)
        plans = await plan_locales(config, plans, remotes, report)
        yield _PlannedRun(hosts, remotes, release, plans)


async def _check_storage_of_changed_nodes(cluster_dir: ClusterDir, plans: Sequence[HostPlan], report: Report) -> None:
    async def get_plans() -> Sequence[HostPlan]:
        return plans

    if any(plan.has_database and plan.steps for plan in plans):
        await check_new_storage(cluster_dir, get_plans, report)


async def _reload_and_await_health(
    cluster_dir: ClusterDir, names: Sequence[str], wait_s: float, lost: Collection[str], *, has_changed: bool
) -> float | None:
    """Reload every PostgreSQL, and wait until the cluster is healthy.

    It reloads even if this run wrote nothing, because an earlier run may have been interrupted
    between writing and reloading.  The status shows a reload's effects late.  If no service has
    changed, the run goes on meanwhile, and this returns the time from which the status counts.
    """
    lacking = partial(list_health_problems, lost=lost)
    await wait_until_healthy(cluster_dir, wait_s, lacking)
    again = [name for name in names if _has_postgres(cluster_dir, name)]
    if not again:
        return None
    async with operator_client(cluster_dir, cluster_dir.find_operator_cert(None, None)) as cluster:
        requests = (OperatorRequest("/reload", {"node": name}, wait_s) for name in again)
        await await_all_requests(submit_and_wait(cluster, each) for each in requests)
    if not has_changed:
        return time.monotonic() + QUIET_S
    await wait_until_stable(cluster_dir, wait_s, lacking)
    return None


def _has_postgres(cluster_dir: ClusterDir, name: str) -> bool:
    node = cluster_dir.config.nodes.get(name)
    return node is not None and node.kind is NodeKind.DATABASE


def _add_files_to_host(host: DesiredHost, files: tuple[DesiredFile, ...]) -> DesiredHost:
    rooms = {str(Path(file.path).parent): Ownership(0o755, "root:root") for file in files}
    return replace(host, files=(*files, *host.files), directories={**host.directories, **rooms})
