"""Removes what dead lab runs left behind.  Live runs and kept ones stay.

A run of an unknown kind belongs to another program, which sweeps it itself.

`python -m flightmode.demo.lab.sweep` also removes kept runs, because it is an explicit request.
"""

import sys
from collections.abc import Callable, Mapping
from types import MappingProxyType

from flightmode.demo.lab import loopback_lab, namespace_lab
from flightmode.demo.lab.cleanup_record import LabRunRecord, list_records
from flightmode.errors import RequestWrong
from flightmode.signals import reset_signals

Kinds = Mapping[str, Callable[[LabRunRecord], None]]
"""How a run of each kind is removed."""

TEAR_DOWN: Kinds = MappingProxyType({"namespaces": namespace_lab.tear_down, "loopback": loopback_lab.tear_down})


def dead_runs(*, kept_too: bool = False, kinds: Kinds = TEAR_DOWN) -> list[LabRunRecord]:
    """The runs of those kinds whose process is gone."""
    return [
        record
        for record in list_records()
        if record.kind in kinds and record.is_owner_dead and (kept_too or not record.kept)
    ]


def remove_dead_runs(
    *, kept_too: bool = False, only: str | None = None, kinds: Kinds = TEAR_DOWN
) -> list[LabRunRecord]:
    """Remove the dead runs of those kinds, or `only` the one of that name, and return them.

    May be repeated.
    """
    dead = dead_runs(kept_too=kept_too, kinds=kinds)
    if only is not None:
        dead = [record for record in dead if record.run_id == only]
    for record in dead:
        kinds[record.kind](record)
    return dead


def remove_run(name: str) -> None:
    """Remove the run of that name, kept or not.  Raises RequestWrong if this user has none."""
    if not remove_dead_runs(kept_too=True, only=name):
        left = ", ".join(each.run_id for each in dead_runs(kept_too=True)) or "none"
        text = f"this user has left no demo {name} here; there are: {left}"
        raise RequestWrong(text, hint="flightmode demo --help")


if __name__ == "__main__":
    reset_signals()
    for gone in remove_dead_runs(kept_too=True):
        sys.stderr.write(f"removed what run {gone.run_id} had left\n")
