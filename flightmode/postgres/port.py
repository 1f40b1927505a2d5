"""The interface to the local PostgreSQL.

`server.py` implements it, and the simulator has its own implementation.  The fence starts and stops
processes: this interface only says *what* to start.  No method blocks the loop.  File access runs
in threads, programs in child processes, and every query has a deadline.
"""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Protocol

from flightmode.model.cluster_state import StandbyCompletion
from flightmode.model.failover_readiness_results import NodeReadiness
from flightmode.model.lsn import Lsn
from flightmode.model.old_data import OldDataJudge
from flightmode.model.postgres_state import FenceView, PostgresRole, PostgresView

PROBE_S: Final = 1.5
"""How long a probe may take."""
AT_ONCE_S: Final = 1.0
"""The timeout of an action that the loop awaits, because the loop must keep renewing.  After it,
the action's outcome is unknown."""
QUIET_S: Final = 0.06
"""How long clients must stay idle before a stop.  The proxies need a moment to learn of it."""


@dataclass(frozen=True, slots=True)
class StartCommand:
    """What the fence needs to start the postmaster."""

    argv: tuple[str, ...]
    environment: tuple[tuple[str, str], ...]
    uid: int
    gid: int
    directory: Path
    log: Path


class SelfTest(Protocol):
    """Checks of the server that run now and then, not at each observation."""

    async def readiness(self, proxies: tuple[str, ...]) -> NodeReadiness:
        """Check what the server needs to become the primary.

        `proxies` are the client addresses to look for.  Takes a few milliseconds per database, for
        at most 20 databases a call.  Raises PostgresError.
        """


class Postgres(Protocol):
    """The local PostgreSQL server and its data directory."""

    async def observe(self, fence: FenceView) -> PostgresView:
        """Return the server's current state.

        Never raises for a sick server: `PostgresView.run` shows that.

        Takes at most 0.5 s.  A running server that doesn't answer is STARTING, or SILENT if it has
        answered since its start.  Cheap enough for 20 calls a second: it runs one query on an open
        connection.  Control data is cached, and read only while the server is stopped.
        """

    async def check_connection(self) -> None:
        """Connect and query as `observe` does, and discard the answer.

        Raises ServerSilent, ServerUnwilling.
        """

    async def probe_write(self) -> None:
        """Open a new connection to the running primary, and flush a small write.

        Takes at most `PROBE_S`.  Raises ServerDeaf if it gets no connection in that time,
        ServerSilent if the write doesn't finish (the next probe waits for the same write), and
        ServerUnwilling if the server refuses.
        """

    async def write_start_config(self, role: PostgresRole, *, following: str | None, admit: bool) -> StartCommand:
        """Write postgresql.conf, pg_hba.conf and standby.signal for a start in this role.

        `following` is the member that a standby streams from, or None.  A primary keeps the
        synchronous_standby_names that `set_sync_names` set last.  With `admit` False, only our own
        roles may connect (S8).  If PostgreSQL rejects a setting, the previous settings stay and
        `PostgresView.refused_settings` reports it.  Raises PostgresError, or SettingsRefused if there are
        no previous settings.
        """

    async def initdb(self) -> None:
        """Create a data directory with checksums.  An unfinished attempt starts over.

        Raises PostgresError; never touches a directory that holds a finished cluster.
        """

    async def detach(self) -> None:
        """Clear primary_conninfo and reload.  Does not wait for the receiver to end."""

    async def follow(self, member: str) -> None:
        """Point the running standby at `member` and reload."""

    async def promote(self, skipped: tuple[int, ...] = ()) -> None:
        """Ask the standby to promote.  Waits only briefly: `observe` shows when it is a primary.

        The new timeline gets none of the `skipped` numbers, which follow the current one (B3).
        """

    async def wait_for_witness(self, witness: str) -> None:
        """Set synchronous_standby_names to the witness, within `AT_ONCE_S` (S13).

        It voids the proof of `set_sync_names`.  `PostgresView.is_witness_wait_proven` shows its effect.
        """

    async def stop_waiting_for_witness(self, witness: str) -> None:
        """Clear synchronous_standby_names if it names this witness.  It needs no connection."""

    async def set_sync_names(self, names: tuple[str, ...]) -> Lsn:
        """Set synchronous_standby_names (`ANY 1 ("a")`, or empty),
        and prove that it is in force (S2).

        Returns a position after which every commit is certain to wait.  `PostgresView.sync_since` shows
        it too.  The proof has two steps.  A connection opened after the reload sees the new value.
        Then a CHECKPOINT shows that the checkpointer has gone round its main loop: it owns the
        shared flag that committing backends read (syncrep.c, SyncRepUpdateSyncStandbysDefined).

        An empty list needs no proof, and is set over the open connection, because commits that wait
        for a lost standby may hold all other connections.  Raises PostgresError if the proof fails.
        """

    async def admit_clients(self) -> None:
        """Let clients in: render pg_hba.conf open and reload."""

    async def prepare_primary(self, slots: tuple[str, ...]) -> None:
        """On a primary, create our roles (replication, rewind, monitor) and exactly these slots.

        May be repeated.  Inactive slots of members that are not in the list are dropped.
        """

    async def apply_settings(self) -> None:
        """Write the configured settings and reload.  `PostgresView.pending_restart` shows what must wait.

        Raises SettingsRefused if PostgreSQL rejects a setting.  Then the access rules take effect,
        but the previous settings stay, also when `detach`, `follow` or `set_sync_names` write the
        file.  Also raises PostgresError.
        """

    async def checkpoint(self) -> None:
        """CHECKPOINT, as fast as possible."""

    async def wait_for_transactions(self, within_s: float, held: Callable[[], bool] = lambda: False) -> None:
        """Wait until no client has been in a transaction for `QUIET_S`; at most `within_s`.

        `held` says whether the proxies hold all their clients.  Then one quiet look is enough.
        Commits that are under way then get a few seconds more.
        Raises ServerSilent, ServerUnwilling."""

    async def end_walsenders(self, keep: tuple[int, ...]) -> bool:
        """Terminate all walsenders except those with these pids, for a planned stop (S5).

        Returns whether one of those is there.
        """

    async def has_shutdown_checkpoint(self) -> bool:
        """Whether a stopping server has written its shutdown checkpoint.

        After that it only sends and archives WAL.
        """

    async def clone(self, member: str, judge: OldDataJudge | None = None) -> None:
        """pg_basebackup from `member` into a new directory beside, then swap by rename.

        The old directory is kept under another name (I10), unless `judge` finds it outdated and the clone
        needs its room.  Raises PostgresError."""

    async def rewind(self, member: str) -> None:
        """Run pg_rewind against `member`.  The directory is marked as unfinished meanwhile.

        Raises PostgresError.  The directory may then be unusable,
        and keeps the mark (`unfinished`).
        """

    async def close(self) -> None:
        """Close connections and end child processes.  The server keeps running."""


class StandbyCompleter(Protocol):
    """Gets the WAL that a standby lacks from the witness."""

    async def complete_standby(self, term: int) -> StandbyCompletion:
        """Add the witness's WAL of `term` to the running, detached standby, and prove its replay.

        A witness that has nothing, is silent or has other WAL is no error: the result says so.
        Raises FlightmodeError if the standby may lack commits that the witness has.  It may be
        repeated after an interruption at any point.
        """


class WalRefiller(Protocol):
    """Gets the WAL that a standby lacks from the backups."""

    async def fetch_missing_wal(self, member: str) -> None:
        """Fetch the missing WAL while PostgreSQL is down,
        so that it can stream from `member` again.

        Raises FlightmodeError if that is impossible, or if a clone would be quicker.  The data
        stays as usable as before, also after an interruption at any point.
        """
