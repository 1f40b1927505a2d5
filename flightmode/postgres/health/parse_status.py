"""Converts the result of `queries.OBSERVE` into a `PostgresView`.  Pure."""

import json
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

from psycopg import ProgrammingError
from psycopg.conninfo import conninfo_to_dict

from flightmode.model.postgres.postgres_state import (
    DataDirectory,
    PhysicalSlot,
    PostgresRunState,
    PostgresView,
    ReplicationRow,
    WalReceiver,
    WalRetention,
)
from flightmode.model.wal.lsn import NOWHERE, Lsn
from flightmode.model.wal.timeline import TimelineHistory
from flightmode.postgres.settings import PostgresConfig, member_of_slot, member_slot_name, parse_sync_names
from flightmode.postgres.wal.position_and_retention_slot import HOLD

Histories = Callable[[int], TimelineHistory | None]


def conf_loaded_wall_s(answer: str) -> float:
    """Return when the server last loaded its configuration, including pg_hba.conf."""
    return float(json.loads(answer)["loaded"])


def postmaster_start_time(answer: str) -> str:
    """Return the postmaster's start time."""
    return str(json.loads(answer)["started"])


@dataclass(frozen=True, slots=True)
class DetachedStandby:
    """A standby that is not streaming, so its receiver reports no timeline."""

    position: Lsn
    segment_bytes: int


def parse_detached_standby(answer: str) -> DetachedStandby | None:
    """Return the position of a standby that is not streaming.  Otherwise return None."""
    told: dict[str, Any] = json.loads(answer)
    receiver = _parse_wal_receiver(told)
    if not told["recovery"] or (receiver is not None and receiver.streaming):
        return None
    return DetachedStandby(_parse_lsn(told["position"]), int(told["segment"]))


def parse_server_state(answer: str, config: PostgresConfig, histories: Histories, received: int = 0) -> PostgresView:
    """Build a `PostgresView` from the query's result.  The caller adds the fields that the agent caches.

    `received` is the timeline of the WAL at the server's position, if known (see `DetachedStandby`).
    """
    told: dict[str, Any] = json.loads(answer)
    recovery = bool(told["recovery"])
    receiver = _parse_wal_receiver(told)
    timeline = max(int(told["timeline"]), received)
    if receiver is not None:
        timeline = max(timeline, receiver.timeline)
    position = _parse_lsn(told["position"])
    return PostgresView(
        run=PostgresRunState.STANDBY if recovery else PostgresRunState.PRIMARY,
        data=DataDirectory(
            system_identifier=told["system"],
            pg_major=int(told["major"]),
            timeline=timeline,
            control_state="in archive recovery" if recovery else "in production",
            position=position,
            standby_signal=recovery,
        ),
        history=histories(timeline),
        position=position,
        replayed=_parse_lsn(told["replayed"]),
        following=_find_upstream_member(told["settings"]["primary_conninfo"], config) if recovery else None,
        receiver=receiver,
        starved=bool(told["starved"]),
        sync_names=parse_sync_names(told["settings"]["synchronous_standby_names"]),
        replicas=tuple(_parse_replica(name, row) for name, row in _filter_member_rows(told["replicas"])),
        slots=tuple(
            PhysicalSlot(name, bool(row["active"]), row["wal_status"] or "reserved")
            for name, row in _filter_member_rows(told["slots"])
        ),
        pending_restart=tuple(told["pending_restart"] or ()),
        retention=_parse_retention(told["slots"] or [], int(told["segment"])),
        usable_walsenders=told["walsenders"] - sum(not member_of_slot(row["name"]) for row in told["replicas"] or ()),
    )


def _parse_retention(slots: list[dict[str, Any]], segment_bytes: int) -> WalRetention:
    kept = [row for row in slots if row["restart"] is not None and row["wal_status"] != "lost"]
    return WalRetention(
        for_members=tuple((name, Lsn.parse(row["restart"])) for name, row in _filter_member_rows(kept)),
        for_backups=next((Lsn.parse(row["restart"]) for row in kept if row["name"] == HOLD), None),
        segment_bytes=segment_bytes,
    )


def _parse_wal_receiver(told: dict[str, Any]) -> WalReceiver | None:
    """Return the WAL receiver.

    One without a row yet counts too, because it may start to stream (S3).
    """
    row = told["receiver"]
    if row is not None:
        flushed = _parse_lsn(row["flushed"])
        return WalReceiver(
            row["status"] == "streaming",
            row["host"] or "",
            flushed,
            row["timeline"] or 0,
            row["heard_ago"],
            row.get("pid"),
        )
    return WalReceiver(False, "", NOWHERE, 0) if told["receiving"] else None


def _filter_member_rows(rows: list[dict[str, Any]] | None) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the rows that belong to cluster members, each with the member's name."""
    for row in rows or ():
        name = member_of_slot(row["name"])
        if name is not None:
            yield name, row


def _parse_replica(name: str, row: dict[str, Any]) -> ReplicationRow:
    return ReplicationRow(
        name=name,
        streaming=row["state"] == "streaming",
        sync_state=row["sync_state"],
        sent=_parse_lsn(row["sent"]),
        flushed=_parse_lsn(row["flushed"]),
        replayed=_parse_lsn(row["replayed"]),
        reply_marker=row["reply"] or "",
        pid=row["pid"],
    )


def _find_upstream_member(primary_conninfo: str, config: PostgresConfig) -> str | None:
    """Return the peer that primary_conninfo points to, or its raw address if we didn't write it.

    Under another application name, no commit can wait for this standby.  The text may list several
    hosts or be invalid, because PostgreSQL accepts any text for this setting.
    """
    if not primary_conninfo.strip():
        return None
    try:
        where = conninfo_to_dict(primary_conninfo)
    except ProgrammingError:
        return "an unreadable address"
    host, port = where.get("host"), str(where.get("port") or 5432)
    ours = where.get("application_name") == member_slot_name(config.name)
    for peer in config.peers:
        if ours and (peer.host, str(peer.port)) == (host, port):
            return peer.name
    return f"{host}:{port}"


def _parse_lsn(text: str | None) -> Lsn:
    return NOWHERE if text is None else Lsn.parse(text)
