"""The replication origins with which older proxies mark commits, and the rule for creating them.  Pure.

A server needs one place in shared memory for each origin that its WAL mentions.  Without it, the
server dies in recovery.  So origins are only created once every known reader of the WAL has room.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

ORIGINS: Final = 128
PREFIX: Final = "flightmode_proxy_"
NAMES: Final = tuple(f"{PREFIX}{number}" for number in range(ORIGINS))
OLD_NAMES: Final = tuple(f"flightmode_{number}" for number in range(ORIGINS))
"""The functions of the release e7cd0cbe give any role an origin with such a name.  A database that is closed to
connections keeps those functions.  So the origins are renamed."""
TABLE_LOCKS: Final = NAMES[-1]
"""No session takes this origin.  Its position is the ID of the last holder of a table lock."""
ORIGINS_DUTY: Final = "origins"

_OWN_SETTING_SINCE: Final = 18


def origin_limit_setting(pg_major: int) -> str:
    """Return the name of the setting that limits the origins in use."""
    if pg_major >= _OWN_SETTING_SINCE:
        return "max_active_replication_origins"
    return "max_replication_slots"


@dataclass(frozen=True, slots=True)
class OriginCapacity:
    """What a running server reports.  Settings that wait for a restart don't count."""

    places: int
    """The value of `origin_limit_setting`."""
    tracks_commits: bool
    """The value of track_commit_timestamp."""
    others: int
    """How many origins are not ours.  Each subscription has one."""
    strangers: tuple[str, ...]
    """The physical slots and replication connections that belong to no node."""


@dataclass(frozen=True, slots=True)
class OriginsReport:
    """What the duty `origins` has found.  It is only written when it changes."""

    since_wall_s: float
    """When `is_ready` last changed."""
    obstacles: tuple[str, ...] = ()
    """Why origins or their functions are missing."""
    failure: str = ""
    """Why the steward could not look."""

    @property
    def is_ready(self) -> bool:
        return not self.obstacles and not self.failure


def servers_without_commit_ts(rooms: Mapping[str, OriginCapacity | None]) -> list[str]:
    """Name each server that keeps no commit times.  A restart can turn them off at any time."""
    off = (name for name, room in sorted(rooms.items()) if room and not room.tracks_commits)
    return [f"{name} runs with track_commit_timestamp = off" for name in off]


def origin_creation_obstacles(rooms: Mapping[str, OriginCapacity | None], pg_major: int) -> tuple[str, ...]:
    """Return why the origins can't be created yet.  Empty means that it is safe.

    `rooms` has every database node.  None stands for one that could not be asked.
    """
    if not rooms:
        return ("no database node is known",)
    needed = ORIGINS + max((room.others for room in rooms.values() if room), default=0)
    found = []
    for name, room in sorted(rooms.items()):
        if room is None:
            found.append(f"PostgreSQL on {name} could not be asked")
            continue
        if room.places < needed:
            runs = f"{name} runs with {origin_limit_setting(pg_major)} = {room.places}"
            found.append(f"{runs}, and needs {needed}: type `flightmode config apply`")
        found += servers_without_commit_ts({name: room})
        found += [
            f"{each} on {name} may feed a standby outside the cluster, which may lack room" for each in room.strangers
        ]
    return tuple(found)
