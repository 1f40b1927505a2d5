"""Runs the rules of `model/wal/wal_samples.py` for one life of an agent.  A sample is one record."""

from flightmode.errors import SourceNotReady
from flightmode.model.wal import wal_samples
from flightmode.model.wal.lsn import Lsn
from simulator.processes import PRIMARY, STANDBY
from simulator.replication import Receiver, Streaming
from simulator.wal import Wal


def _read_digest(wal: Wal, end: Lsn) -> str | None:
    if not wal.begin <= end <= wal.end or not (count := wal.index(end)):
        return None
    record = wal.records[count - 1]
    return f"{record.start} {record.end} {record.kind} {record.row}"


class SimWalComparison:
    """A primary that can be reached answers at once."""

    def __init__(self, server: Streaming) -> None:
        self._server = server
        self._compared: Receiver | None = None

    def compare(self, member: str | None) -> bool:
        """Take a sample, and mark the data if `member` has lost one.  Returns whether it is unmarked."""
        server, data = self._server, self._server.data
        if data is None or data.ahead_until is not None:
            return data is None
        receiver = server.receiver if server.receiver is not None and server.receiver.streaming else None
        is_compared, end = receiver is not None and receiver is self._compared, data.wal.flushed_end
        if not server.stalled and (digest := _read_digest(data.wal, end)) is not None:
            newest = wal_samples.WalSample(data.system, data.wal.records[data.wal.flushed - 1].timeline, end, digest)
            lost = wal_samples.find_overwritten_end(data.samples, newest, lambda x: _read_digest(data.wal, x.end))
            data.ahead_until, data.samples = lost, wal_samples.add_sample(data.samples, newest, is_compared=is_compared)
        if not is_compared and member is not None and member in server.network.hosts:
            self._ask(server.peer(member), receiver)
        return data.ahead_until is None

    def match_wal(self, standby: str, end: Lsn) -> wal_samples.WalMatch:
        """Compare this node's record at `end` with the standby's."""
        server, peer = self._server, self._server.peer(standby)
        if server.data is None or peer.data is None or peer.state != STANDBY or not self._can_query(peer):
            raise SourceNotReady(f"can't query {standby}")
        if (theirs := _read_digest(peer.data.wal, end)) is None:
            raise SourceNotReady(f"{standby} no longer has the WAL before {end}")
        return wal_samples.WalMatch(standby, theirs == _read_digest(server.data.wal, end))

    def _can_query(self, peer: Streaming) -> bool:
        me, reaches = self._server.name, self._server.network.reaches
        is_answering = peer.data is not None and not peer.hung and not peer.data.refusal
        return is_answering and reaches(me, peer.name) and reaches(peer.name, me)

    def _ask(self, peer: Streaming, receiver: Receiver | None) -> None:
        data, theirs = self._server.data, peer.data
        if data is None or theirs is None or peer.state != PRIMARY or not self._can_query(peer):
            return
        primary = wal_samples.PrimaryWal(theirs.system, theirs.history, theirs.wal.flushed_end)
        ends = {wal_samples.judge_sample(x, primary, _read_digest(theirs.wal, x.end)): x.end for x in data.samples}
        data.ahead_until = ends.get(wal_samples.SampleVerdict.LOST, data.ahead_until)
        if set(ends) == {wal_samples.SampleVerdict.SETTLED}:
            self._compared = receiver
