"""The progress of provisioning, and where its time went."""

from collections.abc import Mapping
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class ProvisionProgress:
    """A step that is under way (`ended` is False) or has ended."""

    host: str
    number: int
    of: int
    title: str
    ended: bool
    took_s: float = 0.0
    said: str = ""
    """The step's output, if it is meant for the operator."""
    debian: bool = False
    """Whether the step installs Debian packages."""
    ended_s: float = 0.0
    """When it ended, by CLOCK_MONOTONIC."""
    case: str = ""
    """`ProvisionStep.case`."""
    compiles: bool = False


@dataclass(frozen=True, slots=True)
class ProvisionTiming:
    """The durations of the phases of a provisioning run. They add up to its total time."""

    making_s: float
    """The time to inspect the hosts and build their wheels."""
    packages_s: float
    """The time in which any host installed Debian packages. It depends on the mirror and dpkg."""
    steps_s: float
    """The remaining time of the steps."""
    settling_s: float
    """The time from the last step until the cluster was healthy."""

    @property
    def total_s(self) -> float:
        return self.without_packages_s + self.packages_s

    @property
    def without_packages_s(self) -> float:
        return self.making_s + self.steps_s + self.settling_s

    def __str__(self) -> str:
        parts = f"{self.making_s:.0f} s to inspect and build wheels, {self.steps_s:.0f} s in steps"
        return (
            f"{self.packages_s:.0f} s for Debian's packages, {self.without_packages_s:.0f} s for the rest "
            f"({parts}, {self.settling_s:.0f} s until everything was healthy)"
        )

    def as_json(self) -> Mapping[str, float]:
        seconds = {
            "making_s": self.making_s,
            "packages_s": self.packages_s,
            "steps_s": self.steps_s,
            "settling_s": self.settling_s,
            "ours_s": self.without_packages_s,
        }
        return {name: round(value, 1) for name, value in seconds.items()}
