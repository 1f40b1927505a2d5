"""Where the time of a run went: what Debian's packages took, and what is ours.  Pure."""

from collections.abc import Iterable

from flightmode.model.hosts.provision_progress import ProvisionProgress, ProvisionTiming


def split_time_by_phase(
    steps: Iterable[ProvisionProgress], *, began_s: float, stepped_s: float, settled_s: float, ended_s: float
) -> ProvisionTiming:
    """Split a run's time into its phases.

    The arguments are the reported steps, and the times of the run's start, first step, last step
    and end, all on the clock of `ProvisionProgress`.
    """
    ended = [step for step in steps if step.ended and step.debian]
    packages_s = total_covered_s((step.ended_s - step.took_s, step.ended_s) for step in ended)
    return ProvisionTiming(stepped_s - began_s, packages_s, settled_s - stepped_s - packages_s, ended_s - settled_s)


def total_covered_s(stretches: Iterable[tuple[float, float]]) -> float:
    """Return the total time that the stretches cover.

    They overlap, because hosts work in parallel.
    """
    covered_s, until_s = 0.0, float("-inf")
    for began_s, ended_s in sorted(stretches):
        covered_s += max(0.0, ended_s - max(began_s, until_s))
        until_s = max(until_s, ended_s)
    return covered_s
