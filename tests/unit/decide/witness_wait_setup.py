"""The setup that `test_witness_wait.py` shares with other tests."""

from dataclasses import replace

from flightmode.model.backups.witness_wal import WalSendReport
from flightmode.model.cluster.decision_memory import WatchedWitness
from flightmode.model.cluster.view import View
from flightmode.model.wal.lsn import Lsn
from tests.unit.decide import views
from tests.unit.decide.views import HERE, NOW_S, POLICY, PRIMARY, STREAMING

WAITS = replace(POLICY, wait_for_witness=True)
ROW = replace(STREAMING, name="wit", pid=71)
STEADY = WatchedWitness(71, ROW.reply_marker, HERE, NOW_S - 0.1, HERE, NOW_S - 0.1, NOW_S - 30)
AWAITED = replace(PRIMARY, sync_names=("wit",), sync_since=None, replicas=(ROW,))
REPORT = WalSendReport(begin=HERE)


def alone(witness: WatchedWitness | None = STEADY, removed_ago_s: float | None = None, **changes: object) -> View:
    """ams has lost fra, and commits wait for wit."""
    removed = () if removed_ago_s is None else (("wit", NOW_S - removed_ago_s),)
    memory = views.memory(primary_since_s=NOW_S - 60, admit_from=Lsn(1), watched=(), witness=witness, removed=removed)
    return views.solo_leader(**{"policy": WAITS, "server": AWAITED, "memory": memory, "wal_report": REPORT, **changes})
