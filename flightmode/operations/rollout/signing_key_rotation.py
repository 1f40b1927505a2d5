"""Changes the key of orders on a running cluster.  No process restarts for it.

A node drops a key, or stops accepting unsigned records, only when no stored record needs that.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, replace
from functools import partial

from flightmode.config.derived.derived_values import list_database_nodes
from flightmode.model.cluster.signing_keys import ORDER_KEY, OrderKeys
from flightmode.operations.checks.cluster_health import wait_until_healthy
from flightmode.operations.checks.unfinished_upgrade import is_reported_unsigned
from flightmode.operations.clients.ssh import connect_to_hosts, tunnel_to_etcd
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Report
from flightmode.pki.password_change_log import CHANGES, record_password_change
from flightmode.pki.passwords import generate_secret
from flightmode.pki.private_files import write_private
from flightmode.pki.signing_keys import read_or_create_order_keys, read_order_keys
from flightmode.provision.apply import gather_facts, plan_all_hosts, run_plans
from flightmode.provision.checks.prevent_unsigned_order_downgrade import PATH, refuses_unsigned_orders
from flightmode.provision.desired.desired_state import ETC, DesiredHost
from flightmode.provision.desired_with_parts import build_desired_host
from flightmode.provision.host_file_bundle import load_host_bundle
from flightmode.provision.plan import ProvisionStep
from flightmode.provision.release.wheels import NOTHING_NEW
from flightmode.remote.port import RemoteHost
from flightmode.store.signed_store import SignedStore

Connect = Callable[[ClusterDir, Sequence[DesiredHost]], AbstractAsyncContextManager[Mapping[str, RemoteHost]]]


async def sign_records_again(cluster_dir: ClusterDir) -> None:
    """Sign etcd's records with the directory's first key.  Raises HostUnreachable, StoreError."""
    read_keys = partial(read_order_keys, cluster_dir.home / "secrets")
    async with tunnel_to_etcd(cluster_dir, list_database_nodes(cluster_dir.config)) as store:
        await SignedStore(store, cluster_dir.config.cluster.name, read_keys).sign_all_again()


@dataclass(frozen=True, slots=True)
class OrderKeyChange:
    """Each method may be repeated after any failure, and raises like `run_plans`."""

    cluster_dir: ClusterDir
    report: Report
    connect: Connect = connect_to_hosts
    sign_again: Callable[[ClusterDir], Awaitable[None]] = sign_records_again

    async def enforce_signatures(self) -> int:
        """End an upgrade from a release that did not sign, and return the number of steps.

        The caller has verified that every process runs this release.
        """
        before = read_order_keys(self.cluster_dir.home / "secrets")
        if not (before.keys and before.accepts_unsigned):
            return 0
        # If this directory is an older copy, whatever is unsigned now is the witness's.
        if not await self._any_node_refuses_unsigned(before):
            await self.sign_again(self.cluster_dir)
        steps = await self._install_key_file(replace(before, accepts_unsigned=False))
        self.report("the nodes now obey only signed orders, so the witness can give none")
        return steps

    async def renew_key(self) -> None:
        """All nodes accept the new key, then they sign with it, and then they drop the old ones."""
        before, new = read_or_create_order_keys(self.cluster_dir.home), generate_secret()
        if before.accepts_unsigned and await self._any_node_refuses_unsigned(before):
            before = replace(before, accepts_unsigned=False)
        record_password_change(self.cluster_dir.home / "secrets", ORDER_KEY)
        await self._install_key_file(replace(before, keys=(*before.keys, new)), with_changes=True)
        await self._install_key_file(replace(before, keys=(new, *before.keys)))
        await self.sign_again(self.cluster_dir)
        await self._install_key_file(replace(before, keys=(new,)))

    async def _any_node_refuses_unsigned(self, keys: OrderKeys) -> bool:
        hosts = self._list_hosts_with_files((PATH,))
        async with self.connect(self.cluster_dir, hosts) as remotes:
            found = [await gather_facts(remotes[each.name], each) for each in hosts]
        return any(refuses_unsigned_orders(facts, keys) for facts, _ in found)

    async def _install_key_file(self, keys: OrderKeys, *, with_changes: bool = False) -> int:
        """Write this file, here and on the database nodes, and perhaps the list of changes."""
        cluster_dir, config = self.cluster_dir, self.cluster_dir.config
        copies = self.cluster_dir.home.glob(f"nodes/*/secrets/{ORDER_KEY}")
        for path in (*copies, self.cluster_dir.home / "secrets" / ORDER_KEY):
            write_private(path, keys.render_file())
        paths = (PATH, f"{ETC}/secrets/{CHANGES}") if with_changes else (PATH,)
        hosts, writes = self._list_hosts_with_files(paths), partial(_step_writes_any_path, paths)
        async with self.connect(cluster_dir, hosts) as remotes:
            whole = await plan_all_hosts(config, hosts, remotes, None)
            plans = [replace(x, steps=tuple(filter(writes, x.steps))) for x in whole]
            await run_plans(plans, remotes, NOTHING_NEW, self.report)
        return sum(len(each.steps) for each in plans)

    def _list_hosts_with_files(self, paths: Sequence[str]) -> list[DesiredHost]:
        """Return the machines that get one of these files."""
        config, toml = self.cluster_dir.config, self.cluster_dir.path.absolute()
        hosts = (build_desired_host(config, x, load_host_bundle(config, toml, x)) for x in self.cluster_dir.machines)
        return [host for host in hosts if any(each.path in paths for each in host.files)]


async def require_signed_orders(cluster_dir: ClusterDir, wait_s: float, report: Report) -> int:
    """Run `enforce_signatures`, and wait until the nodes confirm it.  Also raises RequestUnfinished."""
    steps = await OrderKeyChange(cluster_dir, report).enforce_signatures()
    if steps:
        lacking = ("nodes still obey unsigned orders",)
        await wait_until_healthy(cluster_dir, wait_s, lambda status: lacking if is_reported_unsigned(status) else ())
    return steps


def _step_writes_any_path(paths: Sequence[str], step: ProvisionStep) -> bool:
    return any(each.path in paths for each in step.files)
