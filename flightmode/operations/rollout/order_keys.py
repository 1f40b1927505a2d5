"""Changes the key of orders on a running cluster.  No process restarts for it.

A node drops a key, or stops accepting unsigned records, only when no stored record needs that.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from flightmode.config.derive import list_database_nodes
from flightmode.model.order_keys import ORDER_KEY, OrderKeys
from flightmode.operations.clients.ssh import etcd_through, remotes_of
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress import Report
from flightmode.pki.files import write_private
from flightmode.pki.order_keys import provide_order_keys, read_order_keys
from flightmode.pki.password_changes import CHANGES, note_change
from flightmode.pki.passwords import new_secret
from flightmode.provision.apply import carry_out, look, plan_all
from flightmode.provision.bundle import bundle_of
from flightmode.provision.desired import ETC, Wanted
from flightmode.provision.order_key_plan import PATH, has_refusing_file
from flightmode.provision.parts import wanted
from flightmode.provision.plan import Step
from flightmode.provision.release.wheels import NOTHING_NEW
from flightmode.remote.port import Remote
from flightmode.store.signed import SignedStore

Connect = Callable[
    [ClusterDir, Sequence[Wanted]], AbstractAsyncContextManager[Mapping[str, Remote]]
]


async def sign_records_again(here: ClusterDir) -> None:
    """Sign etcd's records with the directory's first key.  Raises HostUnreachable, StoreError."""
    read_keys = partial(read_order_keys, here.path.absolute().parent / "secrets")
    async with etcd_through(here, list_database_nodes(here.config)) as store:
        await SignedStore(store, here.config.cluster.name, read_keys).sign_again()


@dataclass(frozen=True, slots=True)
class OrderKeyChange:
    """Each method may be repeated after any failure, and raises like `carry_out`."""

    here: ClusterDir
    report: Report
    connect: Connect = remotes_of
    sign_again: Callable[[ClusterDir], Awaitable[None]] = sign_records_again

    async def refuse_unsigned(self) -> int:
        """End an upgrade from a release that did not sign, and return the number of steps.

        The caller has verified that every process runs this release.
        """
        before = read_order_keys(self._home / "secrets")
        if not (before.keys and before.accepts_unsigned):
            return 0
        # If this directory is an older copy, whatever is unsigned now is the witness's.
        if not await self._does_a_node_refuse(before):
            await self.sign_again(self.here)
        steps = await self._install(replace(before, accepts_unsigned=False))
        self.report("the nodes now obey only signed orders, so the witness can give none")
        return steps

    async def renew_key(self) -> None:
        """All nodes accept the new key, then they sign with it, and then they drop the old ones."""
        before, new = provide_order_keys(self._home), new_secret()
        if before.accepts_unsigned and await self._does_a_node_refuse(before):
            before = replace(before, accepts_unsigned=False)
        note_change(self._home / "secrets", ORDER_KEY)
        await self._install(replace(before, keys=(*before.keys, new)), with_changes=True)
        await self._install(replace(before, keys=(new, *before.keys)))
        await self.sign_again(self.here)
        await self._install(replace(before, keys=(new,)))

    async def _does_a_node_refuse(self, keys: OrderKeys) -> bool:
        hosts = self._list_hosts((PATH,))
        async with self.connect(self.here, hosts) as remotes:
            found = [await look(remotes[each.name], each) for each in hosts]
        return any(has_refusing_file(facts, keys) for facts, _ in found)

    async def _install(self, keys: OrderKeys, *, with_changes: bool = False) -> int:
        """Write this file, here and on the database nodes, and perhaps the list of changes."""
        here, config = self.here, self.here.config
        copies = self._home.glob(f"nodes/*/secrets/{ORDER_KEY}")
        for path in (*copies, self._home / "secrets" / ORDER_KEY):
            write_private(path, keys.render_file())
        paths = (PATH, f"{ETC}/secrets/{CHANGES}") if with_changes else (PATH,)
        hosts, writes = self._list_hosts(paths), partial(_writes_any, paths)
        async with self.connect(here, hosts) as remotes:
            whole = await plan_all(config, hosts, remotes, None)
            plans = [replace(x, steps=tuple(filter(writes, x.steps))) for x in whole]
            await carry_out(plans, remotes, NOTHING_NEW, self.report)
        return sum(len(each.steps) for each in plans)

    def _list_hosts(self, paths: Sequence[str]) -> list[Wanted]:
        """Return the machines that get one of these files."""
        config, toml = self.here.config, self.here.path.absolute()
        hosts = (wanted(config, x, bundle_of(config, toml, x)) for x in self.here.machines)
        return [host for host in hosts if any(each.path in paths for each in host.files)]

    @property
    def _home(self) -> Path:
        return self.here.path.absolute().parent


def _writes_any(paths: Sequence[str], step: Step) -> bool:
    return any(each.path in paths for each in step.files)
