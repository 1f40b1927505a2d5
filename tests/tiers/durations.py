"""The measured seconds of each test file, by tier. They order the core tier and size a slice."""

import json
from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path
from xml.etree import ElementTree

from tests.tiers.marks import file_of, unit_of

FILE = Path(__file__).with_name("durations.json")

Seconds = Mapping[str, Mapping[str, int]]
"""By tier, then by file or story: see `marks.unit_of`."""


@dataclass(frozen=True, slots=True)
class Outcome:
    """One test in a JUnit report."""

    file: str
    name: str
    tier: str
    seconds: float
    result: str
    """`passed`, `failed` or `skipped`."""


def recorded() -> Seconds:
    return json.loads(FILE.read_text())


def outcomes_in(report: Path) -> list[Outcome]:
    """Read a JUnit report of pytest. `tests/conftest.py` adds each test's file and tier to it."""
    found = []
    for case in ElementTree.parse(report).iter("testcase"):
        if "name" not in case.attrib:  # pytest was interrupted in this test.
            continue
        about = {each.get("name"): each.get("value", "") for each in case.iter("property")}
        tags = {child.tag for child in case}
        result = "skipped" if "skipped" in tags else "passed"
        found.append(
            Outcome(
                about.get("file", ""),
                case.attrib["name"],
                about.get("tier", ""),
                float(case.attrib["time"]),
                "failed" if tags & {"failure", "error"} else result,
            )
        )
    return found


def updated(old: Seconds, outcomes: Iterable[Outcome], root: Path) -> Seconds:
    """Return `old` with the seconds of the files that ran, and without files that are gone."""
    measured: dict[str, dict[str, float]] = defaultdict(lambda: defaultdict(float))
    for each in outcomes:
        measured[each.tier][unit_of(f"{each.file}::{each.name}")] += each.seconds
    merged = {tier: {**old.get(tier, {}), **measured[tier]} for tier in {*old, *measured}}
    return {
        tier: {unit: round(took) for unit, took in units.items() if (root / file_of(unit)).is_file()}
        for tier, units in merged.items()
    }


def record(seconds: Seconds) -> None:
    FILE.write_text(json.dumps(seconds, indent=1, sort_keys=True) + "\n")
