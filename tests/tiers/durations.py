"""The measured seconds of each test file, by tier. They order the tests, and size slices and shards.

Each run notes its seconds beside its reports. Only the committed file chooses tests, so all machines choose alike.
"""

import json
from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path
from xml.etree import ElementTree

from tests.tiers.marks import CORE, EXTENDED, STORY, file_of, unit_of

FILE = Path(__file__).with_name("durations.json")
_UNMEASURED_S = {CORE: 10, EXTENDED: 90, STORY: 400}

Seconds = Mapping[str, Mapping[str, int]]
"""By tier, then by file or story: see `marks.unit_of`."""


@dataclass(frozen=True, slots=True)
class Outcome:
    """One test in a JUnit report."""

    file: str
    name: str
    """What follows the file in the test's id, such as `TestShop::test_it`."""
    tier: str
    seconds: float
    result: str
    """`passed`, `failed` or `skipped`."""


def recorded(file: Path = FILE) -> Seconds:
    return json.loads(file.read_text()) if file.exists() else {}


def estimate_s(seconds: Seconds, tier: str, unit: str) -> int:
    return max(1, seconds.get(tier, {}).get(unit, _UNMEASURED_S[tier]))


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
                _read_test_name(case),
                about.get("tier", ""),
                float(case.attrib["time"]),
                "failed" if tags & {"failure", "error"} else result,
            )
        )
    return found


def _read_test_name(case: ElementTree.Element) -> str:
    """JUnit's `classname` joins the module and the test's classes by dots."""
    classes = [each for each in case.get("classname", "").split(".") if each.startswith("Test")]
    return "::".join([*classes, case.attrib["name"]])


def updated(old: Seconds, outcomes: Iterable[Outcome], root: Path) -> Seconds:
    """Return `old` with the seconds of the files that passed, and without files that are gone."""
    ran = defaultdict[tuple[str, str], list[Outcome]](list)
    for each in outcomes:
        ran[each.tier, unit_of(f"{each.file}::{each.name}")].append(each)
    measured = defaultdict[str, dict[str, int]](dict)
    for (tier, unit), tests in ran.items():
        if tier and {each.result for each in tests} - {"skipped"} == {"passed"}:
            measured[tier][unit] = round(sum(each.seconds for each in tests))
    return _merge(old, measured, root)


def note_run(outcomes: Iterable[Outcome], root: Path, reports: Path) -> None:
    noted = reports / FILE.name
    _write(noted, updated(recorded(noted), outcomes, root))


def record_noted(root: Path, reports: Path) -> None:
    """Copy the seconds that earlier runs have noted into the committed file."""
    _write(FILE, _merge(recorded(), recorded(reports / FILE.name), root))


def _merge(old: Seconds, new: Seconds, root: Path) -> Seconds:
    merged = {tier: {**old.get(tier, {}), **new.get(tier, {})} for tier in {*old, *new}}
    return {
        tier: {unit: took for unit, took in units.items() if (root / file_of(unit)).is_file()}
        for tier, units in merged.items()
    }


def _write(file: Path, seconds: Seconds) -> None:
    draft = file.with_suffix(".new")
    draft.write_text(json.dumps(seconds, indent=1, sort_keys=True) + "\n")
    draft.replace(file)
