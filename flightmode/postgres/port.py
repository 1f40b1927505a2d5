"""The interface to the local PostgreSQL.

`server.py` implements it, and the simulator has its own implementation.  The fence starts and stops
processes: this interface only says *what* to start.  No method blocks the loop.  File access runs
in threads, programs in child processes, and every query has a deadline.
"""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Protocol

from flightmode.model.backups.witness_wal import StandbyWal
from flightmode.model.cluster.failover_readiness_results import NodeReadiness
from flightmode.model.postgres.old_data import OldDataJudge
from flightmode.model.postgres.postgres_state import FenceView, PostgresRole, PostgresView
from flightmode.model.wal.copy_survey import CopySurvey
from flightmode.model.wal.longest_history import Copy, LongestHistory, Piece
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import TimelineHistory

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

    async def rewind(self, member: str, history: TimelineHistory | None = None) -> None:
        """Run pg_rewind against `member`.  The directory is marked as unfinished meanwhile.

        With that member's `history`, the start of the diverged WAL is first copied aside.
        Raises PostgresError.  The directory may then be unusable,
        and keeps the mark (`unfinished`).
        """

    async def close(self) -> None:
        """Close connections and end child processes.  The server keeps running."""


class OtherCopies(Protocol):
    """Gets what this node lacks from the witness and the storages.  One job at a time uses it."""

    async def await_replay(self, until: Lsn | None = None) -> StandbyWal:
        """Wait until the detached standby has replayed up to `until`, or has stopped.  Raises PostgresError."""

    async def survey(
        self, standby: StandbyWal, *, asks_witness: bool, within_s: float = ..., unasked: tuple[str, ...] = ()
    ) -> CopySurvey:
        """Ask each copy what it has.  PostgreSQL need not run.  Call `remove_fetched` in the end.

        A copy counts as silent if it is in `unasked`, or takes longer than `within_s`.  With that limit,
        the result shows only where each copy ends, and no WAL can be fetched.
        """

    async def fetch_wal(self, plan: LongestHistory) -> tuple[Piece, str] | None:
        """Fetch the plan's WAL, or return a part that can't be read, and why.  Raises StandbyIncomplete."""

    async def check_wal(self, plan: LongestHistory) -> Lsn:
        """Return the end of the last complete record that was fetched.  Raises StandbyIncomplete for damage."""

    async def find_differing_segment(self, standby: StandbyWal, plan: LongestHistory) -> str | None:
        """Return a fetched segment whose bytes before the standby's end are not the standby's."""

    async def add_wal(self, standby: StandbyWal, plan: LongestHistory, goal: Lsn) -> None:
        """Give the running standby the fetched WAL up to `goal`, the oldest first."""

    async def restore_backup(self, plan: LongestHistory, goal: Lsn) -> None:
        """Build a standby's directory beside this node's, from the plan's backup and the fetched WAL."""

    async def swap_data_dir(self) -> str:
        """Make that the data directory of the stopped server, and return where the old one is kept (I10)."""

    async def remove_fetched(self) -> None:
        """Delete what was fetched and not used.  May be repeated."""


class LocalWal(Protocol):
    """The WAL in this node's data directory."""

    async def read_local_copy(self) -> tuple[Copy, Lsn]:
        """Return how far a recovery gets, and where the next record ends at the earliest.

        PostgreSQL need not run.  Raises PostgresError, OSError.
        """

    async def begin_timeline(self, skipped: tuple[int, ...]) -> bool:
        """Recover the stopped primary, and begin the timeline after `skipped`.  Raises PostgresError.

        False: only a server under the fence reaches all the files, so a promotion must begin it.
        """


class WalRefiller(Protocol):
    """Gets the WAL that a standby lacks from the backups."""

    async def fetch_missing_wal(self, member: str) -> None:
        """Fetch the missing WAL while PostgreSQL is down,
        so that it can stream from `member` again.

        Raises FlightmodeError if that is impossible, or if a clone would be quicker.  The data
        stays as usable as before, also after an interruption at any point.
        """


class LoginTester(Protocol):
    """Makes new logins at the local server.  Both methods raise ServerRefusedConnection, ServerSilent."""

    async def list_databases(self) -> list[str]:
        """Log in to any database, and return the sorted names of those that are open to clients."""

    async def try_login(self, database: str) -> None:
        """Log in to this database, or to `ANY_DATABASE`."""
