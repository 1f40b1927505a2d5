"""Checks that each node in flightmode.toml is still the same machine.

Two machines with one name could both act as the primary of a term.  So only
`flightmode node replace` may change a node's address, never an edit of the file.
"""

import asyncio
import time
from collections.abc import Collection, Mapping, Sequence
from ipaddress import ip_address

from flightmode.errors import FlightmodeError, HostUnfit, RequestWrong
from flightmode.model.hosts.edited_host import advise_on_edited_host
from flightmode.operations.clients.ssh import tunnel_to_etcd
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.pki.certificate_checks import read_certificate_hosts
from flightmode.provision.rollout.reconcile_etcd_members import (
    ETCD_DATA,
    describe_moved_nodes,
    find_member_id,
    nodes_without_member,
)
from flightmode.remote.port import RemoteHost
from flightmode.shell_template import sh
from flightmode.store.etcd_members import EtcdHealth, EtcdMember

_ASK_WITHIN_S = 20.0
"""The time limit for reaching a host and its etcd.  SSH takes most of it."""
_AGREE_WITHIN_S = 3.0
"""How long a member may lag behind a recent membership change."""
_POLL_S = 0.5


async def check_no_node_moved(cluster_dir: ClusterDir, lost: Collection[str] = ()) -> Sequence[EtcdMember]:
    """Check flightmode.toml against etcd's members before any change, and return the members.

    The list is empty if no etcd answers: then there is no cluster, or none that can be asked.
    `lost` are the nodes that etcd may run without.

    Raises RequestWrong if a node has another address or name in etcd, or etcd runs without it.
    """
    until_s = time.monotonic() + _ASK_WITHIN_S
    agreed_s: float | None = None
    known: Sequence[EtcdMember] = ()
    found: Mapping[str, str] = {}
    gone: list[str] = []
    while True:
        known = await _fetch_etcd_members(cluster_dir, until_s)
        if known:
            found = describe_moved_nodes(known, cluster_dir.config)
            gone = sorted(nodes_without_member(known, cluster_dir.config) - {*lost})
        now_s = time.monotonic()
        if agreed_s is None:
            agreed_s = now_s + _AGREE_WITHIN_S
        if not (found or gone) or now_s >= agreed_s:
            break
        await asyncio.sleep(_POLL_S)
    refuse_moved_nodes(found, known)
    if gone:
        text = (
            f"etcd runs without {' and '.join(gone)}. A removed member of "
            "etcd can't start again: replace each of these nodes"
        )
        hint = sh(t"flightmode node replace {gone[0]} --config {cluster_dir.path}")
        raise RequestWrong(text, hint=hint, changed_nothing=True)
    return known


def refuse_moved_nodes(found: Mapping[str, str], known: Sequence[EtcdMember]) -> None:
    """Raise RequestWrong if `found` is not empty.  It maps each moved node to what differs."""
    if not found:
        return
    name = next((each for each in found if find_member_id(known, each) is not None), None)
    moves = "; ".join(found.values())
    if name is None:
        text = (
            f"{moves}. If a node was replaced since this file was written, use the newer file. "
            "Otherwise undo the edit: an edit can't rename or add a node. `node replace OLD --by "
            "NEW=HOST` replaces a node, `node add NEW=HOST` adds a third database node"
        )
        raise RequestWrong(text, hint="flightmode node --help", changed_nothing=True)
    raise RequestWrong(
        f"{moves}. {advise_on_edited_host(name)}", hint="flightmode node replace --help", changed_nothing=True
    )


def check_no_node_edited(cluster_dir: ClusterDir) -> None:
    """Raise RequestWrong if a node has another name or address than its last certificate.

    This replaces `check_no_node_moved` while the certificates have expired, because no etcd answers then.
    """
    for name, node in cluster_dir.config.nodes.items():
        path = cluster_dir.home / "nodes" / name / "tls" / "node.crt"
        if not path.exists():
            text = (
                f"{name} has no certificate in {path.parent}. Have you renamed a node? "
                "Undo the edit. If only the file is lost, run `flightmode init --renew` first"
            )
            raise RequestWrong(text, hint="flightmode node --help", changed_nothing=True)
        if str(ip_address(node.host)) not in read_certificate_hosts(path):
            text = f"{name} had another address. {advise_on_edited_host(name, (), node.host)}"
            raise RequestWrong(text, hint="flightmode node replace --help", changed_nothing=True)


_EMPTY = f"[ -e {ETCD_DATA}/member ] || echo empty"


async def check_etcd_data_present(
    cluster_dir: ClusterDir, known: Sequence[EtcdMember], remotes: Mapping[str, RemoteHost]
) -> None:
    """Raise HostUnfit if a machine in `remotes` was a member of etcd and has lost its data.

    Such a member can't start again, so this is checked before any change.
    """
    served = {each.name for each in known if each.client_urls}
    for name in served & remotes.keys():
        if (await remotes[name].run(_EMPTY)).out.strip() == "empty":
            text = (
                f"{name} was a member of etcd, but has no etcd data. Its "
                "machine was reinstalled, or its disk was wiped. It can't start as the old member: "
                "replace the node"
            )
            hint = sh(t"flightmode node replace {name} --config {cluster_dir.path}")
            raise HostUnfit(text, hint=hint, changed_nothing=True)


async def _fetch_etcd_members(cluster_dir: ClusterDir, until_s: float) -> Sequence[EtcdMember]:
    """Return etcd's members from the first host that answers.  Empty if none does."""
    asking = [asyncio.create_task(_fetch_members_from_host(cluster_dir, name)) for name in cluster_dir.config.nodes]
    try:
        for answer in asyncio.as_completed(asking, timeout=max(until_s - time.monotonic(), 0.1)):
            known = await answer
            if known:
                return known
    except TimeoutError:
        pass
    finally:
        for task in asking:
            task.cancel()
        await asyncio.gather(*asking, return_exceptions=True)
    return ()


async def _fetch_members_from_host(cluster_dir: ClusterDir, name: str) -> Sequence[EtcdMember]:
    """Return the member list from this host's etcd, or an empty list on any FlightmodeError.

    Steps that need the host report its errors themselves.
    """
    try:
        async with tunnel_to_etcd(cluster_dir, [name]) as store:
            # Check health first: it fails at once on a host without etcd, while `list` would retry.
            (health,) = (await store.members.health()).values()
            return await store.members.list() if isinstance(health, EtcdHealth) else ()
    except FlightmodeError:
        return ()
