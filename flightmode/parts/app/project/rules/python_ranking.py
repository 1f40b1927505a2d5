"""Ranks Pythons by the wheels that a project's packages have for them.  Pure.  A `minor` is the N of Python 3.N."""

from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

from flightmode.parts.app.project.rules.python_version import OLD_ENOUGH

SURVEYED: Final = range(8, 15)
"""Up to the newest Python with which builds are tested.  A project can still name a newer one."""


@dataclass(frozen=True, slots=True)
class SurveyedPackage:
    """A package that uv would install."""

    name: str
    version: str
    has_wheel: bool
    uploaded: str = ""
    """Like 2023-10-25.  Empty if the index does not say."""


@dataclass(frozen=True, slots=True)
class SurveyedPython:
    """What uv would install for one Python."""

    minor: int
    packages: tuple[SurveyedPackage, ...]


@dataclass(frozen=True, slots=True)
class WheelSurvey:
    """uv's answers.  Nothing is known about a Python that is in neither list."""

    resolved: tuple[SurveyedPython, ...] = ()
    unfit: tuple[int, ...] = ()
    """The packages can't be installed with these."""

    def list_lacking(self, minor: int) -> list[str]:
        """Return the packages that have no wheel for this Python, but have one for another."""
        possible = {(e.name, e.version) for python in self.resolved for e in python.packages if e.has_wheel}
        packages = (each for python in self.resolved if python.minor == minor for each in python.packages)
        return [each.name for each in packages if not each.has_wheel and (each.name, each.version) in possible]

    def rank_minors(
        self, allowed: Collection[int], pinned: Collection[str], at_hand: Collection[int] = ()
    ) -> list[int]:
        """Return the Pythons that fit, the best first: the newest of those that lack the fewest wheels.

        The others count if that one can't be downloaded.  So among them, one `at_hand` comes before its equals.
        """
        newest = self._find_newest_known(pinned)
        lacking = {each.minor: self.list_lacking(each.minor) for each in self.resolved if each.minor in allowed}
        # Only a pin is a reason for a very old Python, which would also bring old versions of all other packages.
        cost = {n: (sum(e in pinned for e in names), n < OLD_ENOUGH, len(names)) for n, names in lacking.items()}
        minors = sorted(cost, key=lambda n: (cost[n], n > newest, abs(n - newest)))
        return minors[:1] + sorted(minors[1:], key=lambda n: (cost[n], n not in at_hand))

    def _find_newest_known(self, pinned: Collection[str]) -> int:
        """Return the newest Python that existed when the last of the pinned versions appeared.

        A wheel of pure Python claims all later Pythons too, but Django 3.2 imports a module that 3.13 lacks.
        Python 3.N appears in October of the year 2011 + N (PEP 602).
        """
        days = [each.uploaded for python in self.resolved for each in python.packages if each.name in pinned]
        if not days or not all(days):
            return SURVEYED[-1]
        return max(n for n in SURVEYED if n <= OLD_ENOUGH or f"{2011 + n}-10" <= max(days))
