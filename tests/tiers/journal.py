"""The results of one part of `./dev test --all`, in a file that survives a power cut.

Each line is a JSON list, and lines are only appended. A session is one run of pytest.

| line | means |
|---|---|
| `session` | pytest is about to start |
| `collected`, tests | the session means to run these |
| `began`, test | |
| `result`, test, result, why, tier, seconds | it counts once `checked` follows in the same session |
| `taken`, test, result, why, tier, seconds, commit | a result from a shard, or from an earlier commit |
| `checked` | the checkout has not been touched since the run began |
| `ended` | pytest came to its end |
"""

import json
import os
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

PASSED: Final = "passed"
FAILED: Final = "failed"
SKIPPED: Final = "skipped"


@dataclass(frozen=True, slots=True)
class Entry:
    """The result of a test, of a file that could not be collected, or of pytest itself."""

    result: str
    why: str = ""
    tier: str = ""
    seconds: float = 0.0
    commit: str = ""
    """The commit at which the test ran, if that is not the journal's own."""


@dataclass(slots=True)
class Progress:
    """What a journal holds."""

    collected: set[str] = field(default_factory=set)
    results: dict[str, Entry] = field(default_factory=dict)
    running: set[str] = field(default_factory=set)
    """The tests that began in the last session, and did not end."""
    interrupted: list[str] = field(default_factory=list)
    """The tests that an earlier session began, and did not end."""
    has_ended: bool = False
    _unchecked: list[tuple[str, Entry]] = field(default_factory=list)

    def having(self, result: str) -> list[str]:
        return sorted(test for test, entry in self.results.items() if entry.result == result)

    def not_run(self) -> list[str]:
        return sorted(self.collected - self.results.keys())

    def add(self, test: str, entry: Entry) -> None:
        """Nothing replaces a failure, and an earlier commit's result replaces nothing."""
        known = self.results.get(test)
        if known is None or (known.result != FAILED and not entry.commit):
            self.results[test] = entry

    def apply(self, line: list[Any]) -> None:
        match line:
            case ["session"]:
                self.interrupted += sorted(self.running)
                self.running, self._unchecked, self.has_ended = set(), [], False
                # What made a test skip itself may have been installed since.
                for test in self.having(SKIPPED):
                    del self.results[test]
            case ["collected", tests]:
                self.collected.update(tests)
            case ["began", test]:
                self.running.add(test)
            case ["result", test, *entry]:
                self.running.discard(test)
                self._unchecked.append((test, Entry(*entry)))
            case ["taken", test, *entry]:
                self.add(test, Entry(*entry))
            case ["checked"]:
                for test, found in self._unchecked:
                    self.add(test, found)
                self._unchecked = []
            case ["ended"]:
                self.has_ended = True


def read(journal: Path) -> Progress:
    progress = Progress()
    for text in journal.read_bytes().splitlines() if journal.exists() else ():
        try:
            line = json.loads(text)
        except ValueError:  # A power cut tore it. Its test has no result, and runs again.
            continue
        progress.apply(line)
    return progress


def merge_results(folder: Path, part: str) -> dict[str, Entry]:
    """Return the tests that passed or failed in the part's journal, or in that of any of its shards."""
    merged = Progress()
    for journal in sorted(folder.glob(f"{part}.*jsonl")):
        for test, entry in read(journal).results.items():
            if entry.result != SKIPPED:
                merged.add(test, entry)
    return merged.results


def append(journal: Path, *lines: list[Any], durably: bool = True) -> None:
    with journal.open("a") as file:
        # The line break comes first, so that a torn line does not swallow the next one.
        file.write("".join(f"\n{json.dumps(line)}" for line in lines))
        if durably:
            file.flush()
            os.fsync(file.fileno())
