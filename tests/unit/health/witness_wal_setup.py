"""The setup that `test_witness_wal.py` shares with other tests."""

from flightmode.api.routes.build_status_response import build_cluster_status
from flightmode.model.backups.witness_wal import WalSendReport, WitnessWalProgress
from flightmode.model.cluster.cluster_state import ClusterState
from flightmode.model.cluster.member import MemberRecord, ObservedMember
from flightmode.model.cluster.view import View
from flightmode.model.monitoring.status import Status
from tests.unit.views import NOW_S, STATE, WALL_S, member, seen, store, view

FRA, WIT = (seen(member(name, knows_witness_wal=True)) for name in ("fra", "wit"))
NEAR = WitnessWalProgress("wit", 0, False, WalSendReport())


def leader(progress: WitnessWalProgress | None, lacks_s: float | None = None, **changes: object) -> MemberRecord:
    since_s = None if lacks_s is None else WALL_S - lacks_s
    return member("ams", witness_wal=progress, witness_lacks_since_wall_s=since_s, **changes)


def cluster(ams: MemberRecord, wit: ObservedMember = WIT, state: ClusterState = STATE) -> View:
    return view("fra", store=store(seen(ams), FRA, wit, state=state))


def status_of(about: View) -> Status:
    return build_cluster_status(about, None, NOW_S)
