"""Streaming replication: a WAL receiver on a standby, a walsender on its primary.

The receiver flushes and acknowledges until it has really ended, which may be a while
after its primary_conninfo was cleared.  Either side gives up a silent connection after
four seconds.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable
from random import Random
from typing import Protocol

from flightmode.model.wal.lsn import NOWHERE, Lsn
from flightmode.model.wal.timeline import TimelineHistory
from simulator.conditions import Weather
from simulator.history import SentNoMore
from simulator.host import Host
from simulator.network import Network, Stream
from simulator.processes import PRIMARY, STANDBY, Processes, counts
from simulator.wal import BEGIN, Record, Wal

TIMEOUT_S = 4.0
_BATCH_S = 0.05
"""A narrow line carries what takes so long at once."""
_STATUS_S = 1.0
_RETRY_S = 0.1
"""wal_retrieve_retry_interval"""


class WalTarget(Protocol):
    """The other end of a walsender's connection."""

    name: str

    def receive(self, records: tuple[Record, ...]) -> None: ...

    def end(self) -> None: ...


class Receiver:
    """The standby's side of a connection."""

    def __init__(self, server: Streaming, source: str) -> None:
        self.server = server
        self.name = server.name
        self.source = source
        self.streaming = False
        self.ended = False
        self.flushed: Lsn = NOWHERE
        self.timeline = 0
        self.sender: Sender | None = None
        self.out: Stream | None = None
        self._heard_s = server.loop.time()
        self._unflushed = 0
        self._failing = False

    @property
    def heard_ago_s(self) -> float:
        """As pg_stat_wal_receiver's last_msg_receipt_time tells it."""
        return self.server.loop.time() - self._heard_s

    def connect(self) -> None:
        """Ask for WAL; what comes of it is told later, or never."""
        server, data = self.server, self.server.data
        assert data is not None
        serve = server.peer(self.source).serve
        server.network.send(server.name, self.source, serve, self, data.wal.end, data.wal.timeline)
        server.later(2.0, self._no_answer)

    def _no_answer(self) -> None:
        if self.sender is None:
            self.end()

    def refused(self) -> None:
        if self.sender is None:
            self.end()

    def accepted(self, sender: Sender, histories: dict[int, TimelineHistory], timeline: int) -> None:
        """The connection stands; its first act is to fetch the history files."""
        if self.ended or self.server.receiver is not self or self.server.data is None:
            sender.end()
            return
        self.sender = sender
        self.out = Stream(self.server.network, self.server.name, self.source)
        data = self.server.data
        data.histories.update({tl: h for tl, h in histories.items() if not data.has_file(tl)})
        data.add_placeholders(range(timeline + 1, max(histories, default=1)))
        self.timeline = timeline
        self.streaming = True
        self._heard_s = self.server.loop.time()
        self._reply()
        self.server.later(_STATUS_S, self._status)

    def receive(self, records: tuple[Record, ...]) -> None:
        """WAL has arrived: write it, flush it, say so."""
        if self.ended:
            return
        server = self.server
        self._heard_s = server.loop.time()
        if records and server.receivers_last_s is not None and not self._failing:
            # Not a byte can be written: it ends, and the next one comes.
            self._failing = True
            server.later(server.receivers_last_s, self.fail)
        if self._failing:
            return
        data = server.data
        assert data is not None
        for record in records:
            if data.wal.receive(record):
                self.timeline = record.timeline
        if records:
            server.heard_wal(self.source)
            self._unflushed += 1
            server.flush(self._flush, len(data.wal.records))

    def _flush(self, count: int) -> None:
        """Flush received WAL.  A receiver that is about to end does this too."""
        data = self.server.data
        self._unflushed -= 1
        if self.ended or data is None:
            return
        data.wal.flushed = max(data.wal.flushed, min(count, len(data.wal.records)))
        self.flushed = data.wal.flushed_end
        self.server.standby_received(self.flushed)
        self._reply()

    def _reply(self) -> None:
        if self.out is not None and self.sender is not None and self.server.data is not None:
            self.out.write(self.sender.told, self.server.data.wal.flushed_end)

    def _status(self) -> None:
        if self.ended:
            return
        if self.server.loop.time() - self._heard_s > TIMEOUT_S:
            self.end()
            return
        if not (self.server.stalled and self._unflushed):
            # A receiver that waits for its disk says nothing.
            self._reply()
        self.server.later(_STATUS_S, self._status)

    def fail(self) -> None:
        """It ends by an error, and nothing of what it had is written."""
        self.end(orderly=False)

    def end(self, *, orderly: bool = True) -> None:
        """The process is gone."""
        if self.ended:
            return
        self.ended, self.streaming = True, False
        if orderly and self.server.data is not None:
            # WalRcvDie: what was received is flushed, and nobody is told.
            self.server.data.wal.flush()
            self.server.standby_received(self.server.data.wal.flushed_end)
        if self.out is not None:
            self.out.close()
        if self.sender is not None:
            network = self.server.network
            network.send(self.server.name, self.source, self.sender.end)
        self.server.receiver_ended(self)


class Sender:
    """The primary's side: one walsender."""

    def __init__(self, server: Streaming, receiver: WalTarget, start: Lsn) -> None:
        self.server = server
        self.receiver = receiver
        self.name = receiver.name
        server.walsenders += 1
        self.pid = server.walsenders
        assert server.data is not None
        self.sent = server.data.wal.index(start)
        self.flushed = NOWHERE
        self.caught_up = False
        self.replies = 0
        self.ended = False
        self.sync_names = server.sync_names
        """synchronous_standby_names as this process has it."""
        self.reload_late_s = 0.0
        self.out = Stream(server.network, server.name, self.name)
        self._filled = False
        """The line takes no more for a moment."""
        self.moved_s = self._heard_s = server.loop.time()
        """When its standby last told that it has more."""
        server.later(_STATUS_S, self._status)

    def pump(self) -> None:
        """Send what is flushed and not sent."""
        data = self.server.data
        if self.ended or data is None:
            return
        if self._filled:
            return
        count = self._carried(data.wal)
        if count > self.sent:
            records = tuple(data.wal.records[self.sent : count])
            self.sent = count
            self.out.write(self.receiver.receive, records)
        elif not self.caught_up:
            self.caught_up = True

    def _carried(self, wal: Wal) -> int:
        """Up to where the line takes it now; the rest follows when that has gone through."""
        rate = self.server.network.narrow.get(self.name)
        if rate is None or wal.flushed <= self.sent:
            return wal.flushed
        begin = wal.records[self.sent].start
        count = min(wal.flushed, max(self.sent + 1, wal.index(begin + int(rate * _BATCH_S))))
        self._filled = True
        self.server.later((wal.records[count - 1].end - begin) / rate, self._emptied)
        return count

    def _emptied(self) -> None:
        self._filled = False
        self.pump()

    def told(self, flushed: Lsn) -> None:
        """The standby's reply."""
        if self.ended:
            return
        self._heard_s = self.server.loop.time()
        self.replies += 1
        if flushed > self.flushed:
            self.flushed, self.moved_s = flushed, self._heard_s
        data = self.server.data
        if data is not None and not self.caught_up:
            self.caught_up = self.sent >= data.wal.flushed
        if data is not None and self.name in data.slots:
            data.slots[self.name].held = max(data.slots[self.name].held, int(flushed))
        self.server.standby_flushed()

    def counts(self) -> bool:
        """Whether commits may be acknowledged by what this one's standby has flushed."""
        return self.caught_up and not self.ended and counts(self.name, self.sync_names)

    def _status(self) -> None:
        if self.ended:
            return
        if self.server.loop.time() - self._heard_s > TIMEOUT_S:
            self.end()
            return
        self.out.write(self.receiver.receive, ())
        self.server.later(_STATUS_S, self._status)

    def end(self) -> None:
        if self.ended:
            return
        self.ended = True
        self.out.close()
        network = self.server.network
        network.send(self.server.name, self.name, self.receiver.end)
        self.server.sender_ended(self)


class Streaming(Processes, ABC):
    """A server as far as it streams: what it receives, and whom it sends to."""

    def __init__(self, host: Host, network: Network, dice: Random, weather: Weather) -> None:
        super().__init__(host, network, dice, weather)
        self.promoting = False
        self.following: str | None = None
        """The effective primary_conninfo."""
        self.receiver: Receiver | None = None
        self.senders: dict[str, Sender] = {}
        self.walsenders = 0
        self.receivers_last_s: float | None = None
        """How long after the first WAL each receiver fails: there is no room for it."""
        self.replayed = NOWHERE
        self.received = NOWHERE
        self.peer: Callable[[str], Streaming]
        self.heard_wal: Callable[[str], None] = lambda _: None
        """WAL has arrived from there."""
        self.acknowledged: Callable[[int, int], None] = lambda *_: None
        """Called when a client gets a commit's answer, with its row and the end of its record."""
        self.ended_sending: Callable[[SentNoMore], None] = lambda _: None

    @property
    def position(self) -> Lsn:
        """As `observe` tells it."""
        assert self.data is not None
        if self.state == STANDBY:
            return max(self.received, self.replayed)
        return self.data.wal.flushed_end

    def seek(self) -> None:
        """Start a receiver, if there is none and there should be one."""
        known = self.following in self.network.hosts
        wanted = known and self.state == STANDBY and not self.promoting
        if self.hung or self.full:
            # Only the postmaster starts a receiver; one without room to write ends at once.
            self.later(_RETRY_S, self.seek)
        elif wanted and self.receiver is None:
            assert self.following is not None
            self.receiver = Receiver(self, self.following)
            self.receiver.connect()

    def receiver_ended(self, receiver: Receiver) -> None:
        if self.receiver is receiver:
            self.receiver = None
            self.later(_RETRY_S, self.seek)

    def standby_received(self, flushed: Lsn) -> None:
        """What a receiver flushed is replayed a moment later."""
        self.received = flushed
        self.replayed = max(self.replayed, flushed)

    def reload_following(self) -> None:
        """primary_conninfo was changed; the old receiver takes its time to end."""
        self.later(self.dice.uniform(0.0, 0.01), self._reloaded_following)

    def _reloaded_following(self) -> None:
        assert self.data is not None
        wanted = self.data.following
        if self.foreign_source is not None:
            wanted = self.foreign_source or None
        if self.following == wanted or self.state == PRIMARY:
            return
        self.following = wanted
        if self.receiver is not None:
            linger_s = self.dice.uniform(0.0, self.weather.linger_s)
            self.later(linger_s, self.receiver.end)
        else:
            self.seek()

    def serve(self, receiver: Receiver, start: Lsn, timeline: int) -> None:
        """A standby asks for WAL from `start` of `timeline` on."""
        data, name = self.data, receiver.server.name
        slot = None if data is None else data.slots.get(name)
        busy = name in self.senders
        if self.hung:
            return
        if self.state != PRIMARY or data is None or slot is None or slot.lost or busy:
            self.network.send(self.name, name, receiver.refused)
            return
        # "requested WAL segment has already been removed"
        there = data.wal.begin <= start <= data.wal.flushed_end
        fits = there and data.history.contains_position(timeline, start)
        # The receiver asks for each history file up to ours, and ends if one is missing.
        between = range(timeline + 1, data.wal.timeline)
        theirs = receiver.server.data
        if theirs is not None and theirs.major != data.major:
            # "database system identifier differs between the primary and standby"
            fits = False
        if not fits or not all(map(data.has_file, between)):
            self.network.send(self.name, name, receiver.refused)
            return
        sender = self.senders[name] = Sender(self, receiver, start)
        histories = {tl: h for tl, h in data.histories.items() if tl <= data.wal.timeline}
        sender.out.write(receiver.accepted, sender, histories, timeline)
        sender.pump()

    def pump(self) -> None:
        for sender in list(self.senders.values()):
            sender.pump()

    def sender_ended(self, sender: Sender) -> None:
        if self.senders.get(sender.name) is sender:
            del self.senders[sender.name]
            self.standby_gone()

    def lacks(self, sender: Sender | None) -> int:
        """How many bytes of what is written here its standby has not told that it has."""
        if self.data is None or sender is None:
            return 0
        return max(0, self.data.wal.flushed_end - max(sender.flushed, BEGIN))

    def end_walsenders(self, keep: tuple[int, ...]) -> bool:
        for sender in list(self.senders.values()):
            if sender.pid not in keep:
                now_s, lacks = self.loop.time(), self.lacks(sender)
                fact = SentNoMore(now_s, self.name, sender.name, lacks, sender.moved_s)
                self.ended_sending(fact)
                sender.end()
        return bool(self.senders)

    @abstractmethod
    def standby_flushed(self) -> None:
        """A standby has told what it has on its disk."""

    @abstractmethod
    def standby_gone(self) -> None:
        """A walsender has ended."""
