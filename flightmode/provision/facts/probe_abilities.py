"""Asks a host what its installed release can do.  Pure.

A release states that in its file abilities.txt.  This is the only reader.
"""

from collections.abc import Iterable, Sequence
from typing import Final

from flightmode.model.hosts.ability import Ability
from flightmode.model.hosts.host_process_releases import CURRENT, CURRENT_PACKAGE
from flightmode.older_releases.infer_abilities import TESTS


def _render_list(asked: Iterable[Ability]) -> str:
    inferred = "".join(f"if {TESTS[each]}; then echo {each}; fi; " for each in asked if each in TESTS)
    return f"{{ cat {CURRENT_PACKAGE}/abilities.txt 2>/dev/null || {{ {inferred}:; }}; }}"


ABILITIES_PROBE: Final = f"[ ! -e {CURRENT} ] || {_render_list(Ability)} | xargs echo abilities"
"""Prints one line, `abilities WORD…`, if a release is installed."""


def render_ability_test(ability: Ability) -> str:
    """Return a shell command that succeeds if the installed release has the ability."""
    return f"{_render_list([ability])} | grep -x {ability} >/dev/null"


def parse_lacking_abilities(lines: Sequence[str]) -> frozenset[Ability]:
    """Return what the probe's line leaves out.  A host without a release lacks nothing: it gets this one."""
    return frozenset(each for line in lines for each in Ability if each not in line.split())
