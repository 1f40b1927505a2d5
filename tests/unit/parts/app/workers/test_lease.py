"""Tests what the simulation does not see: what a waiting machine says about the holder."""

from dataclasses import replace

from flightmode.model.app.worker_lease import LeaseMemory, LeaseRow
from flightmode.parts.app.workers.rules.lease import find_holder, record_lease_row


def test_only_a_renewal_shows_that_another_machine_runs_the_worker() -> None:
    row = LeaseRow("server", "token", "fra", 1)
    first = record_lease_row(LeaseMemory(0), row, 0)
    renewed = record_lease_row(first, replace(row, renewals=2), 5)
    assert [find_holder(first, 1), find_holder(renewed, 6)] == ["nobody", "elsewhere"]
    assert find_holder(record_lease_row(renewed, replace(row, renewals=2), 39), 40) == "nobody"
    assert find_holder(renewed, 40) == "unknown"
