"""The interface to a major upgrade of the local PostgreSQL.

`upgrade_steps.py` implements it, and the simulator has its own implementation.  Every method may be
cancelled, and may be repeated after a crash at any point.  None starts or stops the fence's server.

| primary                           | standby                                    | stage    |
|-----------------------------------|--------------------------------------------|----------|
| `prepare`, while it serves        | `prepare`, while it streams                | PREPARED |
| `record_logical_slots`, then a clean stop   | a clean stop, after it has replayed all    |          |
| `upgrade`                         |                                            | BUILT    |
| `switch_data_dir`, then a closed start     |                                            | SWITCHED |
| `Postgres.prepare`, `recreate_slots` | `build_standby`                            | BUILT    |
| the swap in etcd                  | `switch_data_dir`, then a start                     | SWITCHED |
| clients are admitted, `finish`    | `finish`                                   | FINISHED |
| `remove_old_directory`                      | `remove_old_directory`                               | NONE     |

The standby fetches its files from the new primary's server, as pg_rewind does: over TLS, and as
the role `flightmode_rewind`.  Before the swap in etcd, `roll_back` undoes any of these steps.
"""

from typing import Protocol

from flightmode.model.postgres.upgrade_disk_state import UpgradeDiskState, UpgradeObstacle


class MajorUpgrade(Protocol):
    """The old and the new data directory of this node."""

    async def read_progress(self) -> UpgradeDiskState:
        """Read the stage from the disk.  Cheap enough for each round.  Raises DataUnreadable."""

    async def find_obstacles(self, major: int) -> tuple[UpgradeObstacle, ...]:
        """Return what prevents an upgrade to `major`.  Changes nothing.

        The server must run, as a primary or as a standby.  Raises PostgresError.
        """

    async def prepare(self, major: int) -> None:
        """Check for obstacles.  On a primary, also run initdb and `pg_upgrade --check`.

        The server must run, and goes on serving.  Raises UpgradeBlocked, PostgresError.
        """

    async def record_logical_slots(self) -> None:
        """On the running primary, note the consumers' logical slots for `recreate_slots`.

        Call it when clients can no longer write.  It waits a moment for the consumers to catch up.
        Raises UpgradeBlocked if one has not, because it would miss changes.
        """

    async def upgrade(self) -> None:
        """On the cleanly stopped primary, run `pg_upgrade --link`, and flush the new directory.

        Search indexes are invalid in it, until `finish`.  Raises UpgradeFailed, PostgresError.
        """

    async def build_standby(self, member: str) -> None:
        """On the cleanly stopped standby, build the new directory.  The old one stays unchanged.

        `member` is the new primary, which must run.  Raises SourceNotReady until it does, and
        StandbyDiffers if this node has not replayed the old primary's last checkpoint.
        """

    async def switch_data_dir(self) -> None:
        """Make the new directory the data directory, atomically.  The server must be stopped.

        A standby may do this only after the swap in etcd.  Raises UpgradeFailed unless it is BUILT.
        """

    async def recreate_slots(self) -> None:
        """On the new primary, before clients are admitted: create the slots that pg_upgrade has dropped.

        Raises PostgresError.
        """

    async def roll_back(self) -> None:
        """Give the upgrade up.  Only before the swap in etcd.  Afterwards the stage is NONE.

        On a standby, and on a primary that is PREPARED, the old directory stays as it is, and its
        server may run.  A primary from BUILDING on shares files with servers that ran outside the
        fence.  Its directory is set aside, so it is `Run.ABSENT`, and must be cloned.
        Raises UpgradeFailed once `finish` has begun.
        """

    async def finish(self) -> None:
        """On the new primary, gather statistics, rebuild search indexes and update extensions.

        It can take long, and runs while clients are served.  A node that is promoted later calls
        it too.  Raises PostgresError.
        """

    async def remove_old_directory(self) -> None:
        """Delete the old directory.  Only after the swap in etcd, and after `switch_data_dir`.

        Its WAL stays until the steward has archived it.
        """
