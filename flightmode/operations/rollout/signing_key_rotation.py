"""Changes the key of orders on a running cluster.  No process restarts for it.

A node drops a key only when no stored record needs it.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from flightmode.config.derived.derived_values import list_database_nodes
from flightmode.model.cluster.signing_keys import ORDER_KEY, OrderKeys
from flightmode.operations.clients.ssh import connect_to_hosts, tunnel_to_etcd
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Report
from flightmode.pki.password_change_log import CHANGES, record_password_change
from flightmode.pki.passwords import generate_secret
from flightmode.pki.private_files import write_private
from flightmode.pki.signing_keys import read_or_create_order_keys, read_order_keys
from flightmode.provision.apply import plan_all_hosts, run_plans
from flightmode.provision.desired.desired_state import ETC, DesiredHost
from flightmode.provision.desired_with_parts import build_desired_host
from flightmode.provision.host_file_bundle import load_host_bundle
from flightmode.provision.plan import ProvisionStep
from flightmode.provision.release.wheels import NOTHING_NEW
from flightmode.remote.port import RemoteHost
from flightmode.store.signed_store import SignedStore

_PATH: Final = f"{ETC}/secrets/{ORDER_KEY}"

Connect = Callable[[ClusterDir, Sequence[DesiredHost]], AbstractAsyncContextManager[Mapping[str, RemoteHost]]]


async def sign_records_again(cluster_dir: ClusterDir) -> None:
    """Sign etcd's records with the directory's first key.  Raises HostUnreachable, StoreError."""
    read_keys = partial(read_order_keys, cluster_dir.home / "secrets")
    async with tunnel_to_etcd(cluster_dir, list_database_nodes(cluster_dir.config)) as store:
        await SignedStore(store, cluster_dir.config.cluster.name, read_keys).sign_all_again()


@dataclass(frozen=True, slots=True)
class OrderKeyChange:
    """The renewal may be repeated after any failure, and raises like `run_plans`."""

    cluster_dir: ClusterDir
    report: Report
    connect: Connect = connect_to_hosts
    sign_again: Callable[[ClusterDir], Awaitable[None]] = sign_records_again

    async def renew_key(self) -> None:
        """All nodes accept the new key, then they sign with it, and then they drop the old ones."""
        before, new = read_or_create_order_keys(self.cluster_dir.home), generate_secret()
        record_password_change(self.cluster_dir.home / "secrets", ORDER_KEY)
        await self._install_key_file(OrderKeys((*before.keys, new)), with_changes=True)
        await self._install_key_file(OrderKeys((new, *before.keys)))
        await self.sign_again(self.cluster_dir)
        await self._install_key_file(OrderKeys((new,)))

    async def _install_key_file(self, keys: OrderKeys, *, with_changes: bool = False) -> None:
        """Write this file, here and on the database nodes, and perhaps the list of changes."""
        cluster_dir, config = self.cluster_dir, self.cluster_dir.config
        copies = self.cluster_dir.home.glob(f"nodes/*/secrets/{ORDER_KEY}")
        for path in (*copies, self.cluster_dir.home / "secrets" / ORDER_KEY):
            write_private(path, keys.render_file())
        paths = (_PATH, f"{ETC}/secrets/{CHANGES}") if with_changes else (_PATH,)
        hosts, writes = self._list_hosts_with_files(paths), partial(_step_writes_any_path, paths)
        async with self.connect(cluster_dir, hosts) as remotes:
            whole = await plan_all_hosts(config, hosts, remotes, None)
            plans = [replace(x, steps=tuple(filter(writes, x.steps))) for x in whole]
            await run_plans(plans, remotes, NOTHING_NEW, self.report)

    def _list_hosts_with_files(self, paths: Sequence[str]) -> list[DesiredHost]:
        """Return the machines that get one of these files."""
        config, toml = self.cluster_dir.config, self.cluster_dir.path.absolute()
        hosts = (build_desired_host(config, x, load_host_bundle(config, toml, x)) for x in self.cluster_dir.machines)
        return [host for host in hosts if any(each.path in paths for each in host.files)]


def _step_writes_any_path(paths: Sequence[str], step: ProvisionStep) -> bool:
    return any(each.path in paths for each in step.files)
