"""The defects: how each is caused, which code `status` has to say, and how it is healed."""

import asyncio
import shutil
import signal
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from chaos.defects.cluster import Ward
from flightmode.demo.cluster.host_names import APP

Act = Callable[[Ward], Awaitable[Any]]
RELOAD: Final = "SELECT pg_reload_conf()"
_MANY_ROWS: Final = (
    "CREATE TABLE IF NOT EXISTS heap (t text)",
    "INSERT INTO heap SELECT repeat(md5(g::text), 30) FROM generate_series(1, 160000) g",
)


@dataclass(frozen=True, slots=True)
class Defect:
    """One thing that is broken."""

    what: str
    codes: tuple[str, ...]
    """Any of them tells it."""
    begin: Act
    heal: Act
    moves: bool = False
    """Another node leads then."""


def _both(*acts: Act) -> Act:
    async def one_after_the_other(ward: Ward) -> None:
        for act in acts:
            await act(ward)

    return one_after_the_other


def _signal(who: str, what: str, number: signal.Signals) -> Act:
    async def act(ward: Ward) -> None:
        ward.signal(getattr(ward, who), what, number)

    return act


def _hangs(text: str, who: str, what: str, *codes: str) -> Defect:
    stop, go_on = _signal(who, what, signal.SIGSTOP), _signal(who, what, signal.SIGCONT)
    return Defect(text, codes, stop, go_on)


def _said(text: str, who: str, code: str, say: str, back: str) -> Defect:
    """Typed into psql, on the primary or the standby."""
    return Defect(
        text,
        (code,),
        lambda w: w.sql(getattr(w, who), say, RELOAD),
        lambda w: w.sql(getattr(w, who), back, RELOAD),
    )


def _off(who: str, text: str, *, moves: bool = False) -> Defect:
    return Defect(
        text,
        ("FM669",),
        lambda w: w.lab.power_off(getattr(w, who)),
        lambda w: w.cluster.power_on(getattr(w, who)),
        moves,
    )


async def _foreign_library(ward: Ward) -> None:
    """Install a library on the primary only.  Its relative path starts in the data directory."""
    ours = ward.data(ward.primary) / "extra"
    ours.mkdir()
    own = Path("/usr/lib/postgresql") / str(ward.cluster.policy.pg_major) / "lib"
    shutil.copy(own / "dict_snowball.so", ours)
    make = "CREATE FUNCTION stems(internal) RETURNS internal LANGUAGE c AS"
    await ward.sql(ward.primary, f"{make} 'extra/dict_snowball', 'dsnowball_init'")


async def _no_foreign_library(ward: Ward) -> None:
    await ward.sql(ward.primary, "DROP FUNCTION stems(internal)")
    shutil.rmtree(ward.data(ward.primary) / "extra")


async def _crowd(ward: Ward) -> None:
    """On the standby nearly all that it takes, and some on the primary."""
    await ward.connect(ward.standby, 48)
    await ward.connect(ward.primary, 12)
    await ward.keep_asking()


async def _clock(ward: Ward, by_s: float) -> None:
    assert ward.lab.clocks is not None
    ward.lab.clocks.set_ahead(ward.standby, by_s)


ALL: Final[tuple[Defect, ...]] = (
    Defect(
        "etcd is stopped on the witness",
        ("FM661",),
        lambda w: w.kill(w.witness, "etcd"),
        lambda w: w.cluster.start_etcd(w.witness),
    ),
    Defect(
        "etcd crashes again and again on the standby",
        ("FM661",),
        lambda w: w.crash_loop(w.standby),
        _both(
            lambda w: w.end_tasks(),
            lambda w: w.kill(w.standby, "etcd"),
            lambda w: w.cluster.start_etcd(w.standby),
        ),
    ),
    _hangs("etcd hangs on the primary", "primary", "etcd", "FM661"),
    _hangs("the standby's agent hangs", "standby", "agent", "FM662"),
    Defect(
        "the witness's agent is dead",
        ("FM662",),
        lambda w: w.kill(w.witness, "agent"),
        lambda w: w.cluster.start_agent(w.witness),
    ),
    _hangs("the standby's fence hangs", "standby", "fence", "FM663"),
    _off("standby", "the standby's machine has no power"),
    _off("witness", "the witness's machine has no power"),
    _off("primary", "the primary's machine has no power", moves=True),
    Defect(
        "the link between the databases is cut",
        ("FM654",),
        lambda w: w.lab.partition_hosts(w.primary, w.standby),
        lambda w: w.lab.heal_partition(w.primary, w.standby),
    ),
    Defect(
        "a firewall keeps heartbeats from the standby",
        ("FM645",),
        lambda w: w.firewall(w.standby, closed=True),
        lambda w: w.firewall(w.standby, closed=False),
    ),
    Defect(
        "the proxy's machine can't reach the standby",
        ("FM673",),
        lambda w: w.lab.partition_hosts(APP, w.standby),
        lambda w: w.lab.heal_partition(APP, w.standby),
    ),
    Defect(
        "the standby lacks a library that a database uses",
        ("FM670",),
        _foreign_library,
        _no_foreign_library,
    ),
    _said(
        "work_mem is set on the primary alone",
        "primary",
        "FM671",
        "ALTER SYSTEM SET work_mem = '77MB'",
        "ALTER SYSTEM RESET work_mem",
    ),
    _said(
        "max_connections waits for a restart",
        "primary",
        "FM667",
        "ALTER SYSTEM SET max_connections = 70",
        "ALTER SYSTEM RESET max_connections",
    ),
    _said(
        "a role commits without waiting for the standby",
        "primary",
        "FM641",
        "ALTER ROLE app SET synchronous_commit = off",
        "ALTER ROLE app RESET synchronous_commit",
    ),
    _said(
        "a database can't be opened on these machines",
        "primary",
        "FM643",
        "UPDATE pg_database SET datcollate = 'tlh_QO' WHERE datname = 'ledger'",
        "UPDATE pg_database SET datcollate = datctype WHERE datname = 'ledger'",
    ),
    Defect("clients fill the standby", ("FM672",), _crowd, lambda w: w.disconnect()),
    Defect(
        "the standby has stopped to replay",
        ("FM658",),
        lambda w: _both(
            lambda w: w.sql(w.standby, "SELECT pg_wal_replay_pause()"),
            lambda w: w.sql(w.primary, *_MANY_ROWS),
        )(w),
        _both(
            lambda w: w.sql(w.standby, "SELECT pg_wal_replay_resume()"),
            lambda w: w.sql(w.primary, "DROP TABLE heap"),
        ),
    ),
    Defect(
        "85 % of the primary's disk is used",
        ("FM664",),
        lambda w: asyncio.to_thread(w.fill, w.primary, 0.15),
        lambda w: asyncio.to_thread(w.lab.disks.empty, w.primary),
    ),
    Defect(
        "the standby's disk is full",
        ("FM665",),
        lambda w: asyncio.to_thread(w.fill, w.standby, 0.01),
        lambda w: asyncio.to_thread(w.lab.disks.empty, w.standby),
    ),
    Defect(
        "the primary's disk is full",
        ("FM665",),
        lambda w: asyncio.to_thread(w.lab.disks.fill, w.primary),
        lambda w: asyncio.to_thread(w.lab.disks.empty, w.primary),
        moves=True,
    ),
    Defect(
        "the standby's certificate ends in ten days",
        ("FM666",),
        lambda w: w.certify(w.standby, 10),
        lambda w: w.certify(w.standby, 800),
    ),
    Defect(
        "the standby's clock is 90 s ahead",
        ("FM668",),
        lambda w: _clock(w, 90.0),
        lambda w: _clock(w, 0.0),
    ),
    Defect(
        "somebody has paused the cluster",
        ("FM655",),
        lambda w: w.ask("/pause", {"for_s": 600}),
        lambda w: w.ask("/resume"),
    ),
)
