"""Tests how `--at "before the last switchover"` finds its time in the cluster's history."""

import pytest

from flightmode.errors import MomentUnclear
from flightmode.operations.backups.parse_time import last_failover_time

FIRST = {"leader": "ams", "previous": None, "wall_s": 100.0}
TO_FRA = {"leader": "fra", "previous": "ams", "wall_s": 200.0}
WENT_BACK = {"leader": "fra", "previous": "fra", "wall_s": 300.0}


def test_it_is_when_another_node_last_became_the_primary() -> None:
    assert last_failover_time([FIRST, TO_FRA, WENT_BACK]) == 200.0


def test_without_such_a_change_it_is_an_error_and_no_guess() -> None:
    with pytest.raises(MomentUnclear, match="no other node has become the primary"):
        last_failover_time([FIRST, {**WENT_BACK, "leader": "ams", "previous": "ams"}])
