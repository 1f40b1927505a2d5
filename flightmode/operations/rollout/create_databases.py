"""Creates what is missing of [databases] on the primary, and reads it back."""

from collections.abc import AsyncIterator, Collection, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from functools import partial

from flightmode.changes_made import note_change
from flightmode.config.rules.database_owner_rules import app_login_roles, password_file_name
from flightmode.errors import DatabaseNotMade, ExtensionMissing, HostUnreachable
from flightmode.model.cluster.member import NodeKind
from flightmode.operations.checks.cluster_health import list_health_problems, poll_for_primary, wait_until_stable
from flightmode.operations.checks.flight_guard import require_no_flight
from flightmode.operations.clients.psql import SuperuserPsql
from flightmode.operations.clients.ssh import connect_to_hosts
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.pki.passwords import read_valid_passwords
from flightmode.provision.credentials.app_login_passwords import read_or_create_password
from flightmode.provision.databases import database_sql
from flightmode.provision.databases.database_plan import (
    DatabaseChange,
    DatabaseInventory,
    ExistingDatabase,
    ExistingRole,
    describe_differences,
    list_missing_extensions,
    plan_database_changes,
)
from flightmode.provision.databases.database_sql import AvailableExtension
from flightmode.provision.desired_with_parts import build_desired_host
from flightmode.provision.host_file_bundle import load_host_bundle
from flightmode.provision.step import HostPlan, ProvisionStep
from flightmode.shell_template import sh

Servers = Mapping[str, SuperuserPsql]
_ANY = "the primary"
"""Stands for a machine in a plan.  No node can have this name."""


@dataclass
class DatabaseCreator:
    """The part of `provision` and `config apply` that concerns [databases].

    It runs before the machines change, so that a restarted application finds its database.  If the
    cluster is new, or in need of repair, it runs afterwards.
    """

    cluster_dir: ClusterDir
    wait_s: float
    report: Report
    is_due: bool = True
    lost: Collection[str] = ()
    steps: int = 0

    async def create_before_rollout(self, *, during_flight: bool = True) -> None:
        """Create what is missing, if possible now.  Raises ExtensionMissing, RequestWrong."""
        if not (self.is_due and self.cluster_dir.config.databases):
            return
        if primary := await _find_healthy_primary(self.cluster_dir):
            try:
                await self._create_missing(primary, during_flight=during_flight)
            except DatabaseNotMade as failure:
                self.report(f"{failure.message}. Trying again at the end")
            except ExtensionMissing:
                if not await self._rollout_brings_extensions():
                    raise

    async def _rollout_brings_extensions(self) -> bool:
        """Whether `postgres.extensions` brings all the files that are missing."""
        async with _connect_database_nodes(self.cluster_dir, self.lost) as servers:
            found = await inspect_databases(self.cluster_dir, servers, await self._wait_for_primary())
        return not list_missing_extensions(self.cluster_dir.config, found, after_rollout=True)

    async def create_after_rollout(self, *, replaces_node: bool = False) -> int:
        """Create and count what is still missing.  A node's replacement must be able to finish.

        Raises ExtensionMissing, DatabaseNotMade, RequestUnfinished, HostUnreachable.
        """
        if not (self.is_due and self.cluster_dir.config.databases):
            return 0
        try:
            await self._create_missing(await self._wait_for_primary(), during_flight=True)
        except (ExtensionMissing, DatabaseNotMade) as failure:
            if not replaces_node:
                raise
            self.report(Caution(failure.message))
        return self.steps

    async def _create_missing(self, primary: str, *, during_flight: bool) -> None:
        """After a failover in the middle, continue on the new primary."""
        cluster_dir, report = self.cluster_dir, self.report
        while self.is_due:
            try:
                async with _connect_database_nodes(cluster_dir, self.lost) as servers:
                    made = await create_on_primary(cluster_dir, servers, primary, report, during_flight=during_flight)
                self.steps, self.is_due = made, False
            except DatabaseNotMade, HostUnreachable:
                before, primary = primary, await self._wait_for_primary()
                if primary == before:
                    raise
                report(f"{primary} is now the primary: continuing there")

    async def _wait_for_primary(self) -> str:
        status = await wait_until_stable(self.cluster_dir, self.wait_s, partial(list_health_problems, lost=self.lost))
        return str(status.writes)


async def plan_databases(cluster_dir: ClusterDir, report: Report) -> list[HostPlan]:
    """Return what `DatabaseCreator` would do.  Changes nothing.  Raises ExtensionMissing."""
    if not cluster_dir.config.databases:
        return []
    primary = await _find_healthy_primary(cluster_dir)
    if primary is None:
        titles = [f"create the database {name}, unless it exists" for name in cluster_dir.config.databases]
        return [HostPlan(_ANY, (), tuple(map(ProvisionStep, titles)))]
    async with _connect_database_nodes(cluster_dir, ()) as servers:
        found = await inspect_databases(cluster_dir, servers, primary)
    todo = _plan_changes(cluster_dir, found, after_rollout=True)
    _report_differences(cluster_dir, found, report)
    return [HostPlan(_ANY, (), tuple(ProvisionStep(each.title) for each in todo))] if todo else []


async def create_on_primary(
    cluster_dir: ClusterDir, servers: Servers, primary: str, report: Report, *, during_flight: bool = True
) -> int:
    """Make the changes on one primary, and count them.  Raises like `DatabaseCreator.create_after_rollout`."""
    found = await inspect_databases(cluster_dir, servers, primary)
    todo = _plan_changes(cluster_dir, found)
    if todo:
        await require_no_flight(cluster_dir, during_flight=during_flight)
        for each in todo:
            report(f"{each.title}: {primary}")
            await servers[primary].run_script(each.title, each.script, each.database)
            note_change(each.title, primary)
        found = await inspect_databases(cluster_dir, servers, primary)
        if left := _plan_changes(cluster_dir, found):
            raise DatabaseNotMade(f"{primary} did not keep this change: {left[0].title}")
    _report_differences(cluster_dir, found, report)
    return len(todo)


async def inspect_databases(cluster_dir: ClusterDir, servers: Servers, primary: str) -> DatabaseInventory:
    """Inspect the primary, and ask every node for its extensions.  Raises DatabaseNotMade."""
    config, server = cluster_dir.config, servers[primary]
    query = database_sql.inventory_query(app_login_roles(config), config.databases)
    said = await server.query_json("databases", query)
    if not said["is_primary"]:
        raise DatabaseNotMade(f"{primary} is no longer the primary")
    databases = {name: ExistingDatabase(**each) for name, each in said["databases"].items()}
    for name, there in databases.items():
        if there.is_open and config.databases[name].extensions:
            installed = await server.query_json("extensions", database_sql.INSTALLED, name)
            databases[name] = replace(there, extensions=installed)
    offered = {}
    for node, each in servers.items():
        listed = await each.query_json("available extensions", database_sql.OFFERED)
        offered[node] = {name: AvailableExtension(**about) for name, about in listed.items()}
    roles = {name: ExistingRole(**each) for name, each in said["roles"].items()}
    return DatabaseInventory(primary, roles, databases, offered)


def _plan_changes(
    cluster_dir: ClusterDir, found: DatabaseInventory, *, after_rollout: bool = False
) -> list[DatabaseChange]:
    config, home = cluster_dir.config, cluster_dir.home
    if missing := list_missing_extensions(config, found, after_rollout=after_rollout):
        text = "\n".join([*missing, "Every database node needs the files, or it can't take over."])
        raise ExtensionMissing(text, hint=sh(t"flightmode provision --config {cluster_dir.path}"))
    return plan_database_changes(
        config, found, {role: read_or_create_password(home, role) for role in app_login_roles(config)}
    )


def _report_differences(cluster_dir: ClusterDir, found: DatabaseInventory, report: Report) -> None:
    secrets = cluster_dir.home / "secrets"
    passwords = {
        role: read_valid_passwords(secrets, password_file_name(role)) for role in app_login_roles(cluster_dir.config)
    }
    for words in describe_differences(cluster_dir.config, found, passwords):
        report(Caution(words))


async def _find_healthy_primary(cluster_dir: ClusterDir) -> str | None:
    status = await poll_for_primary(cluster_dir, 0.0)
    return None if status is None or list_health_problems(status) else str(status.writes)


@asynccontextmanager
async def _connect_database_nodes(cluster_dir: ClusterDir, lost: Collection[str]) -> AsyncIterator[Servers]:
    config, toml = cluster_dir.config, cluster_dir.path.absolute()
    nodes = (name for name, each in config.nodes.items() if each.kind is NodeKind.DATABASE)
    hosts = [build_desired_host(config, n, load_host_bundle(config, toml, n)) for n in nodes if n not in lost]
    async with connect_to_hosts(cluster_dir, hosts) as remotes:
        yield {name: SuperuserPsql(config, name, remote) for name, remote in remotes.items()}
