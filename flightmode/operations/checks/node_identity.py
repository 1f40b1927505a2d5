"""Check that each node in flightmode.toml is still the same machine.

Two machines with one name could both take themselves for the primary of a term: a node's address is
changed by `flightmode node replace`, and never by an edit of the file.
"""

import asyncio
import shlex
import time
from collections.abc import Collection, Mapping, Sequence

from flightmode.errors import FlightmodeError, HostUnfit, RequestWrong, typed
from flightmode.operations.clients.ssh import etcd_through
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.provision.rollout.etcd_members import ETCD_DATA, memberless, moved, number_of
from flightmode.remote.port import Remote
from flightmode.store.etcd_members import EtcdHealth, EtcdMember

_ASK_WITHIN_S = 20.0
"""Longest to reach a host and to be answered by its etcd: most of it is ssh's."""
_AGREE_WITHIN_S = 3.0
"""A member may lag behind a change of the members that has just been made."""
_POLL_S = 0.5


async def nobody_has_moved(here: ClusterDir, lost: Collection[str] = ()) -> Sequence[EtcdMember]:
    """Before anything is changed; etcd's members as it knows them.

    Nothing: no etcd answers.  Then there is no cluster to be harmed, or nobody to tell of it.
    `lost`: nodes that etcd may go on without.

    Raises RequestWrong: a node of that name is at another address, or has another name; or etcd
    goes on without it.
    """
    until_s = time.monotonic() + _ASK_WITHIN_S
    agreed_s: float | None = None
    known: Sequence[EtcdMember] = ()
    found: Mapping[str, str] = {}
    gone: list[str] = []
    while True:
        known = await _members(here, until_s)
        if known:
            found = moved(known, here.config)
            gone = sorted(memberless(known, here.config) - {*lost})
        now_s = time.monotonic()
        if agreed_s is None:
            agreed_s = now_s + _AGREE_WITHIN_S
        if not (found or gone) or now_s >= agreed_s:
            break
        await asyncio.sleep(_POLL_S)
    refuse_moved(found, known)
    if gone:
        text = (
            f"etcd runs without {' and '.join(gone)}: nothing was changed. A removed member of "
            "etcd can't start again: replace each of these nodes"
        )
        hint = f"flightmode node replace {gone[0]} --config {typed(here.path)}"
        raise RequestWrong(text, hint=hint)
    return known


def refuse_moved(found: Mapping[str, str], known: Sequence[EtcdMember]) -> None:
    """`found`: nodes that are another machine than by etcd's list, with how.  Raises RequestWrong,
    if there are any."""
    if not found:
        return
    name = next((each for each in found if number_of(known, each) is not None), None)
    told = f"{'; '.join(found.values())}: nothing was changed"
    if name is None:
        text = (
            f"{told}. If a node was replaced since this file was written, use the newer file. "
            "Otherwise undo the edit: an edit can't rename or add a node. `node replace OLD --by "
            "NEW=HOST` replaces a node, `node add NEW=HOST` adds a third database node"
        )
        raise RequestWrong(text, hint="flightmode node --help")
    text = (
        f"{told}. An edit can't move a node, because two machines with one name could both accept "
        f"writes. Undo the edit, and run `node replace {name} --by NEW=HOST`. If the old machine "
        f"is dead, `node replace {name}` uses the address in the file"
    )
    raise RequestWrong(text, hint="flightmode node replace --help")


_EMPTY = f"[ -e {ETCD_DATA}/member ] || echo empty"


async def nobody_has_forgotten(
    here: ClusterDir, known: Sequence[EtcdMember], remotes: Mapping[str, Remote]
) -> None:
    """Before anything is changed: a member of etcd whose data are gone does not start again.

    `remotes`: machines to look at.  Raises HostUnfit: one of them is bare, and was a node before.
    """
    served = {each.name for each in known if each.client_urls}
    for name in served & remotes.keys():
        if (await remotes[name].run(_EMPTY)).out.strip() == "empty":
            text = (
                f"nothing was changed: {name} was a member of etcd, but has no etcd data. Its "
                "machine was reinstalled, or its disk was wiped. It can't start as the old member: "
                "replace the node"
            )
            hint = f"flightmode node replace {name} --config {shlex.quote(str(here.path))}"
            raise HostUnfit(text, hint=hint)


async def _members(here: ClusterDir, until_s: float) -> Sequence[EtcdMember]:
    """etcd's list, by whichever host answers first; nothing is in it where none does."""
    asking = [asyncio.create_task(_of(here, name)) for name in here.config.nodes]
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


async def _of(here: ClusterDir, name: str) -> Sequence[EtcdMember]:
    """What this host's member says.  Never raises FlightmodeError: who wants the host itself tells
    what is wrong with it."""
    try:
        async with etcd_through(here, [name]) as store:
            # Asked once: a host without etcd refuses at once, and a list would be asked for again.
            (health,) = (await store.members.health()).values()
            return await store.members.list() if isinstance(health, EtcdHealth) else ()
    except FlightmodeError:
        return ()
