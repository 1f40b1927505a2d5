"""Measures how full etcd's members are, and compacts and defragments them."""

import asyncio
from collections.abc import Mapping
from typing import Final

from flightmode.model.cluster.etcd_space import EtcdMemberSpace, EtcdSpace
from flightmode.store.etcd_members import EtcdHealth, EtcdMembers

DEFRAGMENT_WITHIN_S: Final = 120.0
"""A defragmentation rewrites the whole file."""


class EtcdUpkeep:
    """Implements `port.Upkeep` over etcd's maintenance calls."""

    def __init__(self, members: EtcdMembers, nodes: Mapping[str, str], quota: int) -> None:
        """`nodes`: each endpoint's URL, and the name of the node that it is on."""
        self._members = members
        self._nodes = nodes
        self._quota = quota
        self._forgotten = 0
        """The revision of the last compaction."""
        self._uncounted: set[str] = set()

    async def measure_sizes(self) -> EtcdSpace:
        found = await self._members.health()
        well = {self._nodes[url]: one for url, one in found.items() if isinstance(one, EtcdHealth) and one.leader_id}
        leaders = {one.leader_id for one in well.values()}
        leader = next((name for name, one in well.items() if {one.id} == leaders), None)
        rooms = (
            EtcdMemberSpace(name, one.db_bytes, one.db_bytes - one.db_in_use_bytes, name in self._uncounted)
            for name, one in sorted(well.items())
        )
        full = any(one.full for one in well.values())
        return EtcdSpace(self._quota, leader, tuple(rooms), full)

    async def compact(self) -> None:
        found = await self._members.health()
        known = [one.revision for one in found.values() if isinstance(one, EtcdHealth)]
        if known and min(known) > self._forgotten:
            await self._members.compact(min(known))
            self._forgotten = min(known)
            self._uncounted.update(self._nodes.values())

    async def defragment(self, node: str) -> None:
        url = next(url for url, name in self._nodes.items() if name == node)
        await self._members.defragment(url, DEFRAGMENT_WITHIN_S)
        self._uncounted.discard(node)

    async def clear_quota_alarms(self) -> None:
        await asyncio.gather(*map(self._members.clear_quota_alarm, await self._members.list_quota_alarms()))
