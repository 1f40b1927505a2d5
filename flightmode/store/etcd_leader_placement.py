"""Finds and moves etcd's leader, by node name instead of member ID."""

from collections.abc import Mapping

from flightmode.errors import StoreUnknown
from flightmode.model.cluster.etcd_leader_location import EtcdLeaderLocation
from flightmode.store.etcd_members import EtcdHealth, EtcdMembers


class EtcdPlacement:
    """Implements `port.StoreLeaderPlacement` and `port.VoterHealth` over etcd's maintenance calls."""

    def __init__(self, members: EtcdMembers, nodes: Mapping[str, str]) -> None:
        """`nodes`: each endpoint's URL, and the name of the node that it is on."""
        self._members = members
        self._nodes = nodes

    async def find_leader(self) -> EtcdLeaderLocation:
        well = self._healthy_members_by_node(await self._members.recent_health())
        leaders = {one.leader_id for one in well.values()}
        if len(leaders) != 1:
            # None answers, or they disagree: an election is under way.
            return EtcdLeaderLocation(None)
        (leader_id,) = leaders
        leader = next((name for name, one in well.items() if one.id == leader_id), None)
        return EtcdLeaderLocation(leader, tuple(sorted(well)))

    async def move_leader(self, node: str) -> None:
        target = (await self._query_healthy_members()).get(node)
        if target is None:
            raise StoreUnknown(f"the etcd member on {node} does not answer")
        await self._members.move_leader(target.id)

    async def well(self) -> tuple[str, ...]:
        return tuple(sorted(await self._query_healthy_members()))

    async def _query_healthy_members(self) -> dict[str, EtcdHealth]:
        return self._healthy_members_by_node(await self._members.health())

    def _healthy_members_by_node(self, found: Mapping[str, EtcdHealth | StoreUnknown]) -> dict[str, EtcdHealth]:
        return {
            self._nodes[url]: one
            for url, one in found.items()
            # A learner neither leads nor counts for a majority.
            if isinstance(one, EtcdHealth) and one.leader_id and not one.learner
        }
