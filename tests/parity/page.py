"""Prints which of PgBouncer's tests pass, from `suite.py --save`, and why the others don't, from reasons.toml.

contributing/pgbouncer-parity.md has the commands.
"""

import json
import re
import tomllib
from collections import Counter, defaultdict
from pathlib import Path
from typing import Annotated

import typer

Outcomes = dict[str, list[str]]
REASONS = Path(__file__).with_name("reasons.toml")
WITH_WORDS = "words of ours for: "
"""The prefix with which `suite.py` marks a test that passed with our wording."""


def main(
    ours: Annotated[Path, typer.Argument()],
    theirs: Annotated[Path | None, typer.Argument(help="Else every test counts as one.")] = None,
    run: Annotated[str, typer.Option(help="When and on what it ran, a sentence.")] = "",
) -> None:
    """Print the report, in Markdown."""
    found: Outcomes = json.loads(ours.read_text())
    ran = {name: ["passed", ""] for name, (outcome, _) in found.items() if outcome != "skipped"}
    reference: Outcomes = ran if theirs is None else json.loads(theirs.read_text())
    reasons = tomllib.loads(REASONS.read_text())["reason"]
    if run:
        print(f"{run}\n")
    print(_counts(found, reference))
    print(_by_reason(found, reference, reasons), end="")


def _counts(found: Outcomes, reference: Outcomes) -> str:
    lines = [
        "| tests of | passed by PgBouncer here | of these by Flightmode | with our wording |",
        "|---|---:|---:|---:|",
    ]
    passes, ours, reworded = Counter[str](), Counter[str](), Counter[str]()
    for name, (outcome, _) in reference.items():
        file = name.partition("::")[0].removeprefix("test_")
        if outcome == "passed":
            own, note = found.get(name, ["not run", ""])
            passes[file] += 1
            ours[file] += own == "passed"
            reworded[file] += own == "passed" and note.startswith(WITH_WORDS)
    lines += [f"| {f} | {passes[f]} | {ours[f]} | {reworded[f]} |" for f in sorted(passes)]
    sums = (passes.total(), ours.total(), reworded.total())
    lines.append(f"| **all** | {' | '.join(f'**{total}**' for total in sums)} |")
    return "\n".join(lines) + "\n"


def _by_reason(found: Outcomes, reference: Outcomes, reasons: list[dict[str, str]]) -> str:
    """List the tests that pass only with PgBouncer, each under the first reason that matches."""
    groups: dict[str, list[str]] = defaultdict(list)
    for name, (outcome, _) in reference.items():
        if outcome != "passed" or found.get(name, ["not run"])[0] == "passed":
            continue
        fits = (each["text"] for each in reasons if re.search(each["tests"], name))
        groups[next(fits, "Not looked into yet.")].append(name)
    parts = ["## What does not pass, and why\n"]
    for text, names in groups.items():
        parts.append(f"- {text} {_named(names)}.")
    return "\n".join(parts) + "\n"


def _named(names: list[str]) -> str:
    """Format test names as one line, grouped by file, with a count for repeated cases."""
    cases = Counter(name.partition("[")[0] for name in names)
    files: dict[str, list[str]] = defaultdict(list)
    for name, count in cases.items():
        file, _, test = name.partition("::")
        many = f" ({count} cases)" if count > 1 else ""
        files[file.removeprefix("test_")].append(test.removeprefix("test_") + many)
    return "; ".join(f"*{file}*: {', '.join(tests)}" for file, tests in files.items())


if __name__ == "__main__":
    typer.run(main)
