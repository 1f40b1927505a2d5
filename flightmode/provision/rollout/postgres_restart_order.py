"""The order of restarts for PostgreSQL settings that need one.  Pure, except for one query.

Some settings may not be lower on a standby than on its primary (Postgres manual, 27.4.3): a growing
one has to be on the standbys first, a shrinking one on the primary.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum

from flightmode.errors import RequestWrong, SettingsRefused
from flightmode.errors.base import read_code
from flightmode.model.monitoring.status import Status

FLOORS = (
    "max_connections",
    "max_locks_per_transaction",
    "max_prepared_transactions",
    "max_wal_senders",
    "max_worker_processes",
)
DIRECTIONS = f"""
SELECT s.name, sign(coalesce(f.setting, s.boot_val)::bigint - s.setting::bigint)
FROM pg_settings AS s LEFT JOIN LATERAL (
    SELECT setting FROM pg_file_settings WHERE name = s.name ORDER BY seqno DESC LIMIT 1
) AS f ON true
WHERE s.pending_restart AND s.name IN ({", ".join(f"'{name}'" for name in FLOORS)})
"""
"""On the primary: which of them wait for a restart, and whether they grow (1) or shrink (-1)."""


class RestartAction(StrEnum):
    RESTART = "restart"
    SWITCH_OVER = "switch over"
    """Switch over away from this node, which restarts when it begins to follow."""


@dataclass(frozen=True, slots=True)
class PostgresRestart:
    """One step.  The cluster is healthy before and after it."""

    turn: RestartAction
    node: str


def must_primary_go_first(directions: Mapping[str, int]) -> bool:
    """Whether the primary goes first.

    Raises RequestWrong if one setting grows and another shrinks.
    """
    up = sorted(name for name, sign in directions.items() if sign > 0)
    down = sorted(name for name, sign in directions.items() if sign < 0)
    if up and down:
        raise RequestWrong(
            f"{', '.join(up)} would grow and {', '.join(down)} shrink: an increase must reach the "
            "standbys first, and a decrease the primary. Change them one after the other in "
            "flightmode.toml (nothing was restarted)",
            hint="flightmode config apply --plan",
        )
    return bool(down)


def list_setting_errors(status: Status, name: str) -> tuple[str, ...]:
    """Return the errors of that node's PostgreSQL about its settings."""
    nodes = (node for node in status.nodes if node.name == name)
    return tuple(each for node in nodes for each in node.warnings if read_code(each) == SettingsRefused.code)


def order_restarts(waiting: Mapping[str, Sequence[str]], primary: str, *, primary_first: bool) -> list[PostgresRestart]:
    """Order the restarts.  `waiting` has each database node's settings that wait for a restart."""
    others = [
        PostgresRestart(RestartAction.RESTART, name) for name, names in waiting.items() if names and name != primary
    ]
    if not waiting.get(primary):
        return others
    if primary_first or len(waiting) == 1:
        return [PostgresRestart(RestartAction.RESTART, primary), *others]
    return [*others, PostgresRestart(RestartAction.SWITCH_OVER, primary)]
