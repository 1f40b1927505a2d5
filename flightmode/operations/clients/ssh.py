"""Opens SSH connections to the machines of flightmode.toml, and reaches etcd through them."""

import asyncio
import time
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager

from flightmode.errors import HostKeyChanged, HostRefused, HostUnreachable
from flightmode.operations.clients.machine_login import ssh_login_of
from flightmode.operations.clients.submit_and_await_request import operator_tls_context
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.provision.desired.desired_state import DesiredHost, HostRole
from flightmode.remote.port import RemoteHost
from flightmode.remote.ssh import SshHost
from flightmode.shell_template import sh
from flightmode.store.etcd import EtcdStore

_ETCD_DEADLINE_S = 5.0


@asynccontextmanager
async def connect_to_hosts(
    cluster_dir: ClusterDir, hosts: Sequence[DesiredHost]
) -> AsyncIterator[Mapping[str, RemoteHost]]:
    """Connect to each host.  The first contact pins its key beside flightmode.toml."""
    async with AsyncExitStack() as stack:
        links = await asyncio.gather(
            *(SshHost.connect(each.name, each.host, ssh_login_of(cluster_dir, each.name)) for each in hosts),
            return_exceptions=True,
        )
        for link in links:
            if isinstance(link, SshHost):
                stack.push_async_callback(link.close)
        for each, link in zip(hosts, links, strict=True):
            if isinstance(link, HostKeyChanged) and each.role is not HostRole.APP:
                raise _host_key_changed_error(cluster_dir, each.name, link)
            if isinstance(link, BaseException):
                raise link
        yield {link.name: link for link in links if isinstance(link, SshHost)}


def _host_key_changed_error(cluster_dir: ClusterDir, name: str, found: HostKeyChanged) -> HostKeyChanged:
    """Build the error for a node whose host key changed.

    If its disk was wiped, it has forgotten its votes in etcd,
    and must not rejoin as the same member.
    """
    text = (
        f"{found.message}. If its machine was reinstalled, replace the node. If there is no "
        f"cluster yet, forget the key: `{found.hint_text}`"
    )
    return HostKeyChanged(text, hint=sh(t"flightmode node replace {name} --config {cluster_dir.path}"))


@asynccontextmanager
async def tunnel_to_etcd(cluster_dir: ClusterDir, through: Sequence[str]) -> AsyncIterator[EtcdStore]:
    """Connect to etcd through those of these nodes that answer.  Firewalls block direct access.

    Raises HostUnreachable, HostRefused or HostKeyChanged if none answers.
    """
    async with AsyncExitStack() as stack:
        urls: list[str] = []
        # Connect in parallel, because a host that is off costs a whole timeout.
        links = await asyncio.gather(
            *(SshHost.connect(name, cluster_dir.host_of(name), ssh_login_of(cluster_dir, name)) for name in through),
            return_exceptions=True,
        )
        for link in links:
            if isinstance(link, SshHost):
                stack.push_async_callback(link.close)
        for name, link in zip(through, links, strict=True):
            node = cluster_dir.config.nodes[name]
            if isinstance(link, SshHost):
                forward = link.forward_port(node.host, node.etcd_client_port)
                urls.append(f"https://127.0.0.1:{await stack.enter_async_context(forward)}")
            elif not isinstance(link, HostUnreachable | HostRefused | HostKeyChanged):
                raise link
        if not urls and isinstance(links[-1], BaseException):
            raise links[-1]
        store = EtcdStore(
            tuple(urls),
            operator_tls_context(cluster_dir, cluster_dir.find_operator_cert(None, None)),
            clock=time.monotonic,
            deadline_s=_ETCD_DEADLINE_S,
        )
        stack.push_async_callback(store.close)
        yield store
