"""Restores moments with the shipped code, and records the results beside the ledger's truth."""

from dataclasses import replace
from functools import partial
from random import Random
from typing import Any, Final, cast

from flightmode.api.routes.backups import Backups
from flightmode.errors import FlightmodeError
from flightmode.model.backups.backup_archive import WalSegment, segment_in_history
from flightmode.model.wal.lsn import Lsn
from flightmode.operations.backups.commit_after_restore_target import read_reported_lineage, request_marker_commit
from flightmode.operations.backups.restore_beside_cluster import NodeRestore
from simulator.backups import wal
from simulator.backups.cluster import NAME, Cluster, Node
from simulator.backups.facts import Moment, Restore
from simulator.backups.ports import Etcd, Server, Storage
from simulator.backups.recovery import Copy
from simulator.backups.wal import SIZE, Data
from simulator.backups.witness import Witness
from simulator.backups.world import WALL_S, Process

_TICK_S: Final = 1e-6


async def restore(
    cluster: Cluster,
    where: str,
    wall_s: float | None,
    *,
    is_spared: bool = True,
    before: Lsn | None = None,
) -> Data | None:
    """Restore a moment, and return the data.  None: the restore has failed.

    `where` is `primary`, `standby`, `asking` (a standby that may ask for an end marker), or
    `outside` (a machine that knows only the storage).  With `before`, the target is that LSN, and
    `wall_s` is the moment that it stands for.
    """
    world, process, copy = cluster.world, Process(cluster.world), Copy()
    node = cluster.leader if where == "primary" else Node("other", cluster.other.data)
    archive, store = Storage(process, cluster, node, is_spared=is_spared), Etcd(process, cluster, None)
    doing = NodeRestore(archive, cast(Any, Server(process, node, 0.0)), cast(Any, copy), _ignore)
    if where != "outside":
        mark = partial(request_marker_commit, store, NAME) if where == "asking" else None
        doing = replace(doing, stored_s=30.0, mark=mark, reported=partial(read_reported_lineage, store, NAME))
    offer, term = await _offer(cluster, where), cluster.term
    excused = bool(cluster.stanza.unseen)
    witness = Witness(cluster.witness_logs, Random(f"witness {world.plan.seed} {world.now_s()} {len(world.facts)}"))
    uploads = len(cluster.stanza.ever)
    works_alone = wall_s is None and is_spared and await _works_without_witness(doing)
    stored, error, witnessed_s = dict(cluster.stanza.repository.stored) if wall_s is None else {}, "", 0.0
    try:
        done = await replace(doing, witness=witness).start_scratch_server(wall_s if before is None else None, before)
        witnessed_s = witness.last_commit_wall_s if done.used_witness else 0.0
    except FlightmodeError as failure:
        error = failure.message
    excused |= bool(cluster.stanza.unseen)
    excused |= copy.met_damaged_record or archive.met_fault or term != cluster.term
    # A steward that catches up leaves holes for a moment.  Then the two restores have seen different backups.
    works_alone &= uploads == len(cluster.stanza.ever)
    offered = works_alone or (before is None and _has(offer, wall_s) and _has(await _offer(cluster, where), wall_s))
    moment = "the newest moment" if wall_s is None else f"{wall_s - WALL_S:.6f}"
    what = f"the restore of {moment} ({cluster.name}, {where})"
    if wall_s is None:
        wanted = _newest(cluster, copy.data, max(witnessed_s, (offer and offer.newest_wall_s) or 0.0), stored)
    else:
        wanted = cluster.ledger.moments[cluster.ledger.index(wall_s)]
    fact = Restore(world.now_s(), what, wanted, None, error, offered, excused)
    if copy.data is not None:
        fact = replace(
            fact,
            commits=copy.data.commits,
            era=cluster.ledger.eras.get(copy.data.history.ancestors[-1].timeline),
            strangers=copy.data.commits & world.strangers,
            half_dropped=copy.half_dropped and wall_s is not None and before is None,
            damaged=copy.data.damaged,
        )
    # An LSN means nothing once the history has changed.
    is_void = before is not None and term != cluster.term
    if not is_void and not (world.is_unknowable and fact.strangers):
        world.facts.append(fact)
    return copy.data


async def _works_without_witness(doing: NodeRestore) -> bool:
    """Whether the backups alone restore the newest moment.  No witness may then make that fail."""
    try:
        await replace(doing, scratch=cast(Any, Copy())).start_scratch_server(None)
    except FlightmodeError:
        return False
    return True


def _ignore(_: object) -> None:
    """Drop a line of progress."""


async def _offer(cluster: Cluster, where: str) -> Backups | None:
    """Return what `backup list` shows there.  It needs the cluster and its etcd."""
    return None if where == "outside" or cluster.world.has("etcd_away") else await cluster.offer()


def _has(offer: Backups | None, wall_s: float | None) -> bool:
    spans = () if offer is None else offer.spans
    return wall_s is not None and any(x.from_wall_s <= wall_s <= x.to_wall_s for x in spans)


def _newest(cluster: Cluster, data: Data | None, least_s: float, stored: dict[str, Any]) -> Moment:
    """Return the moment that a restore of the newest one is held to.

    It is no older than `least_s`, or than any stored commit of its history.
    """
    ledger = cluster.ledger
    if data is None:
        return ledger.moments[-1]
    history = data.history.truncate_at(data.history.ancestors[-1].timeline)
    for name, (content, _) in stored.items():
        segment = WalSegment.parse(name, SIZE) if len(name) == 24 else None
        if segment is not None and segment == segment_in_history(history, segment.number, SIZE):
            for _, _, number, wall_s in wal.records(content):
                if number and not cluster.world.strangers >> number & 1:
                    least_s = max(least_s, wall_s)
    later = ledger.moments[ledger.index(least_s) :]
    return next((each for each in later if each.matches(data.commits)), later[0])


async def some_moment(cluster: Cluster, draw: Random) -> float:
    """Draw a past moment.  Most are offered, and many lie at the edge of something."""
    spans, now_s, kind = (await cluster.offer()).spans, cluster.world.wall_s(), draw.random()
    moments = cluster.ledger.moments
    if spans and kind < 0.65:
        span = draw.choice(spans)
        first, last = (cluster.ledger.index(x) for x in (span.from_wall_s, span.to_wall_s))
        inside = moments[draw.randint(first, last)].wall_s + draw.choice((-_TICK_S, 0.0, 0.5))
        edges = (span.from_wall_s, span.to_wall_s, span.to_wall_s - draw.random() * 10)
        found = draw.choice((inside, inside, inside, *edges))
    elif kind < 0.75:
        found = now_s - draw.random() * 20
    elif kind < 0.87:
        era = draw.choice(list(cluster.ledger.eras.values()))
        found = next(x.wall_s for x in moments if x.era == era) + draw.uniform(-8, 8)
    else:
        found = draw.choice(moments).wall_s + draw.choice((-_TICK_S, 0.0, _TICK_S, 1.5))
    return round(min(found, now_s - 0.001), 6)


async def try_one(cluster: Cluster, draw: Random, where: str, *, is_spared: bool = True) -> None:
    """Restore a drawn moment: a time, the newest one, or the LSN of a commit, as `undo` does."""
    kind, data, ledger = draw.random(), cluster.leader.data, cluster.ledger
    if kind < 0.1:
        await restore(cluster, where, None, is_spared=is_spared)
        return
    if kind < 0.4 and where == "primary" and cluster.leader.runs:
        content = data.files.get(data.name(data.position // SIZE - 1), b"")
        for lsn, _, number, wall_s in wal.records(content)[-2:]:
            if number and ledger.moments[ledger.index(wall_s)].era == ledger.moments[-1].era:
                await restore(cluster, where, wall_s - _TICK_S, is_spared=False, before=Lsn(lsn))
                return
    await restore(cluster, where, await some_moment(cluster, draw), is_spared=is_spared)
