"""Divides the tests of `./dev test --all` among machines."""

from collections import Counter, defaultdict
from collections.abc import Mapping
from typing import NamedTuple

from tests.tiers.durations import Seconds, estimate_s
from tests.tiers.marks import SIMULATION, unit_of


class Shard(NamedTuple):
    """One of `total` shares. The first has the number 1."""

    number: int
    total: int

    def __str__(self) -> str:
        return f"{self.number}/{self.total}"


def parse_shard(text: str) -> Shard:
    """Read `I/N`. Raises ValueError."""
    number, total = map(int, text.split("/"))
    if not 1 <= number <= total:
        raise ValueError(text)
    return Shard(number, total)


def select_tests(shard: Shard, tiers: Mapping[str, str], seconds: Seconds) -> set[str]:
    """Return the shard's tests. `tiers` has the tier of each test.

    The longest work goes first, each to the shard that has the least. The simulator's cases share nothing.
    """
    cases = Counter(map(unit_of, tiers))
    groups, took_s = defaultdict[str, list[str]](list), defaultdict[str, float](float)
    for test, tier in sorted(tiers.items()):
        unit = unit_of(test)
        group = test if test.startswith(SIMULATION) else unit
        groups[group].append(test)
        took_s[group] += estimate_s(seconds, tier, unit) / cases[unit]
    loads_s, selected = [0.0] * shard.total, set[str]()
    for group in sorted(groups, key=lambda each: -took_s[each]):
        least = loads_s.index(min(loads_s))
        loads_s[least] += took_s[group]
        if least == shard.number - 1:
            selected.update(groups[group])
    return selected
