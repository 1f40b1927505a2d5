"""Applies an edited flightmode.toml to a running cluster: reloads first, then restarts."""

import shlex
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from flightmode.errors import RequestUnfinished, StepFailed
from flightmode.model.monitoring.status import Status
from flightmode.operations.clients.ssh import connect_to_hosts
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Report
from flightmode.operations.rollout.create_databases import DatabaseCreator
from flightmode.operations.rollout.hooks import raise_if_unfinished
from flightmode.operations.rollout.revoke_departed_apps import revoke_departed_apps
from flightmode.operations.rollout.rolling_update import RollingUpdate
from flightmode.pki.revocation import list_certified_apps
from flightmode.postgres.sql.login import PINNED
from flightmode.provision.apply import plan_all_hosts
from flightmode.provision.plan import HostPlan
from flightmode.provision.release.wheels import NOTHING_NEW
from flightmode.provision.rollout.postgres_restart_order import (
    DIRECTIONS,
    PostgresRestart,
    RestartAction,
    list_setting_errors,
    must_primary_go_first,
    order_restarts,
)


@dataclass(frozen=True, slots=True)
class AppliedConfig:
    """All machines have the file, and no setting waits for a restart."""

    steps: int
    restarts: tuple[PostgresRestart, ...]


def config_only_rollout(
    cluster_dir: ClusterDir, *, wait_s: float, report: Report, goes_on: Sequence[Path] = (), with_app: bool = False
) -> RollingUpdate:
    """A rolling change of configuration files; each machine keeps its version of Flightmode."""
    planner = partial(plan_all_hosts, cluster_dir.config, release=None, is_preview=cluster_dir.is_draft)
    return RollingUpdate(
        cluster_dir, planner, NOTHING_NEW, wait_s=wait_s, report=report, goes_on=goes_on, with_app=with_app
    )


async def plan_settings(cluster_dir: ClusterDir, rolling: RollingUpdate, report: Report) -> list[HostPlan]:
    """Plan all machines, and revoke the application machines that the file no longer has."""
    names = rolling.order_machines(await rolling.find_healthy_primary())
    plans = await rolling.plan_machines(names)
    has_revoked = await revoke_departed_apps(cluster_dir, list_certified_apps(cluster_dir.home), plans, {}, report)
    return await rolling.plan_machines(names) if has_revoked else plans


async def apply_settings(
    cluster_dir: ClusterDir, *, wait_s: float, report: Report, despite_findings: bool = False
) -> AppliedConfig:
    """Install the file on all machines, then reload and restart.

    May be repeated after any failure.

    Raises RequestWrong, RequestRefused, RequestUnfinished, StepFailed, EntryUnfinished.
    """
    rolling = config_only_rollout(cluster_dir, wait_s=wait_s, report=report, with_app=True)
    rolling.rollout.despite_findings = despite_findings
    # Have every node's PostgreSQL check the settings before the first node gets them.
    await plan_settings(cluster_dir, rolling, report)
    databases = DatabaseCreator(cluster_dir, wait_s, report)
    await databases.create_before_rollout()
    steps = await rolling.update_all(primary_last=False)
    await reload_all_postgres(rolling)
    restarts = await _plan_restarts(cluster_dir, rolling)
    for each in restarts:
        if each.turn is RestartAction.SWITCH_OVER:
            rolling.report_progress(f"switch over from {each.node} to its standby")
            await rolling.switch_over(each.node)
        else:
            rolling.report_progress(f"restart PostgreSQL on {each.node}")
            await rolling.submit_node_request("/restart", each.node)
        _check_settings_took_effect(await rolling.fetch_status(), each.node, cluster_dir.path)
    left = {name: names for name, names in _pending_restart_settings(await rolling.fetch_status()).items() if names}
    if left:
        text = f"these settings still need a restart: {left}; run the command again to continue"
        raise RequestUnfinished(text, hint="flightmode config apply")
    await databases.create_after_rollout()
    raise_if_unfinished(rolling.rollout)
    return AppliedConfig(steps + databases.steps, tuple(restarts))


def _check_settings_took_effect(status: Status, name: str, path: Path) -> None:
    """Raise StepFailed if the server failed to start with the new settings,
    and has the old ones."""
    refused = list_setting_errors(status, name)
    if refused:
        text = f"{name}: {'; '.join(refused)}; no other node was restarted. {path} still has "
        text += "these settings: fix them, or the next `flightmode config apply` tries them again"
        raise StepFailed(text, hint="flightmode logs")


async def reload_all_postgres(rolling: RollingUpdate) -> None:
    """Make every PostgreSQL reload its settings, access rules and certificates."""
    for name in _pending_restart_settings(await rolling.fetch_status()):
        await rolling.submit_node_request("/reload", name)


def _pending_restart_settings(status: Status) -> dict[str, tuple[str, ...]]:
    """For each database node the settings that wait for a restart."""
    nodes = (node for node in status.nodes if node.kind != "witness")
    return {node.name: node.pending_restart for node in nodes}


async def _plan_restarts(cluster_dir: ClusterDir, rolling: RollingUpdate) -> list[PostgresRestart]:
    """Plan the order of PostgreSQL's restarts.  Raises RequestWrong, StepFailed."""
    primary, waiting = (await rolling.find_healthy_primary(), _pending_restart_settings(await rolling.fetch_status()))
    if not any(waiting.values()):
        return []
    return order_restarts(
        waiting,
        primary,
        primary_first=must_primary_go_first(await _setting_change_directions(cluster_dir, rolling, primary)),
    )


async def _setting_change_directions(cluster_dir: ClusterDir, rolling: RollingUpdate, primary: str) -> dict[str, int]:
    """Return whether each setting that must not be lower on a standby grows or shrinks."""
    host, config = rolling.desired_host(primary), cluster_dir.config
    port = str(config.nodes[primary].postgres_port)
    asked = ["runuser", "-u", config.postgres.user, "--", "psql", "-h", host.socket_dir, "-p", port]
    command = shlex.join([*asked, "-d", f"options='{PINNED}'", "-XqAt", "-F", " ", "-f", "-"])
    async with connect_to_hosts(cluster_dir, [host]) as remotes:
        answer = await remotes[primary].run(command, stdin=DIRECTIONS.encode())
    if answer.status != 0:
        raise StepFailed(f"could not ask {primary} which settings change: {answer.err.strip()}")
    pairs = (line.split() for line in answer.out.splitlines())
    return {name: int(sign) for name, sign in pairs}
