"""The lines of a host's facts script that ask systemd about units.  Pure."""

from collections.abc import Iterable

from flightmode.program_files import render_program


def render_unit_probe(units: Iterable[str]) -> str:
    """Print each unit's state, whether systemd has read its file, and when it started.

    A process's start time comes from the kernel, because a proxy that has taken over is a new
    process in the same unit.  Each `provision` waits for this, so it asks about all units at once.
    A unit that is missing from those answers is asked about by itself.
    """
    names = list(units)
    return render_program(__file__, "probe_units.sh", names=names)
