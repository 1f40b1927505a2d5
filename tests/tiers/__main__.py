"""Runs tiers of the tests. `./dev test` installs what they need, and calls this."""

import argparse
import os
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from bench.harness.scratch import in_memory
from flightmode.signals import reset_signals
from tests.tiers import durations, resumable, rotation
from tests.tiers.checkout import git, imports_from
from tests.tiers.marks import EXTENDED, PARALLEL, STORY, unit_of

ROOT = Path(__file__).parents[2]
REPORTS = ROOT / ".flightmode" / "tests"
_WORKERS = 4
"""For two cores: much of the time, a test waits for a server."""
_RECENT_COMMITS = 10
_INTERRUPTED = 2


@dataclass(frozen=True, slots=True)
class Part:
    """One run of pytest."""

    name: str
    arguments: tuple[str, ...]
    needs_every_file: bool = False
    """It fails if all tests of a file are skipped."""
    is_filler: bool = False
    """It runs at the lowest priority beside the part before it, which leaves a core unused."""
    is_in_memory: bool = False
    """Its temporary files are in memory, if there is room."""


_SIDE_BY_SIDE = (f"--numprocesses={_WORKERS}", "--dist=loadfile", "--no-loadscope-reorder")
CORE_PARTS = (
    Part("core", ("-m", "core and not alone", "--ignore=tests/house", *_SIDE_BY_SIDE), is_in_memory=True),
    Part("cluster", ("-m", "core and alone", "tests/integration/test_end_to_end.py")),
    Part("house", ("-m", "core", "tests/house", "--numprocesses=2", "--dist=loadfile"), is_filler=True),
)
_PARALLEL_PART = Part("extended-parallel", ("-m", f"{EXTENDED} and {PARALLEL}", *_SIDE_BY_SIDE))
_SERIAL_PART = Part("extended", ("-m", f"{EXTENDED} and not {PARALLEL}"))
EXTENDED_PARTS = (_PARALLEL_PART, _SERIAL_PART)
STORY_PARTS = (Part("stories", ("-m", STORY, "tests/hosts"), needs_every_file=True),)
ALL_PARTS = (_SERIAL_PART, *STORY_PARTS, _PARALLEL_PART, *CORE_PARTS)
"""What CI runs least comes first. It fails most often, and a fix starts the run again."""


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(
        prog="./dev test",
        description="Runs the core tier. Options that are not listed here go to pytest.",
        allow_abbrev=False,
    )
    tier = parser.add_mutually_exclusive_group()
    for flag, its_parts, text in (
        ("--extended", EXTENDED_PARTS, "clusters, drivers, other versions and timing"),
        ("--stories", STORY_PARTS, "commands on hosts with systemd and ssh"),
    ):
        tier.add_argument(flag, dest="parts", action="store_const", const=its_parts, help=text)
    tier.add_argument("--all", action="store_true", help="every test that has no result yet for this commit")
    tier.add_argument("--slice", metavar="COMMIT", help="the longer tests that CI runs for it")
    parser.add_argument("--record", action="store_true", help="write the durations of this run")
    wanted, for_pytest = parser.parse_known_args(argv)
    if wanted.all:
        if for_pytest:
            parser.error(f"--all judges a commit by every test, and takes no options for pytest: {for_pytest[0]}")
        if not imports_from(ROOT, "flightmode"):
            sys.exit(f"Python does not find flightmode in {ROOT}. Unset PYTHONPATH, or run ./dev clean --all.")
        every = {part.name: part.arguments for part in ALL_PARTS}
        return resumable.run_all(every, ROOT, REPORTS, record=wanted.record)
    parts = slice_of(wanted.slice) if wanted.slice else wanted.parts or CORE_PARTS
    return run(parts, for_pytest, record=wanted.record)


def slice_of(commit: str) -> tuple[Part, ...]:
    """Print what the slice of this commit holds, and return it."""
    full = git(ROOT, "rev-parse", "--verify", f"{commit}^{{commit}}")[0]
    # The oldest commit of a shallow clone would seem to add every file.
    recent = ("-c", "log.showRoot=false", "log", f"-{_RECENT_COMMITS}")
    changed = git(ROOT, *recent, "--name-only", "--format=", full)
    known, number = durations.recorded(), int(full[:8], 16)
    known_s = {**known[EXTENDED], **known[STORY]}
    seconds = {unit: known_s.get(unit, rotation.UNMEASURED_S) for unit in _units_beyond_core()}
    seeds = ("tests/simulation/test_seeds.py", "tests/simulation/backups/test_backup_seeds.py")
    for file in seeds:
        del seconds[file]
    chosen = rotation.choose(number, changed, seconds)
    os.environ[rotation.VARIABLE] = str(number)
    print(f"To repeat this run: ./dev test --slice {full[:12]}")
    for title, files in (
        ("in turn", chosen.rotation),
        ("for recent changes", chosen.for_changes),
        ("for recent changes, but left out for lack of time", chosen.left_out),
    ):
        print(f"{title}:", *files or ["none"], sep="\n  ")
    files = (*seeds, *chosen.for_changes, *chosen.rotation)
    return (Part("slice", ("-m", "not core and not long", *files)),)


def _units_beyond_core() -> set[str]:
    argv = [sys.executable, "-m", "pytest", "--collect-only", "-q", "-m", "not core and not long"]
    listed = subprocess.run(argv, cwd=ROOT, capture_output=True, text=True, check=False)
    if listed.returncode != 0:
        sys.exit(f"pytest can't collect the tests:\n{listed.stdout[-3000:]}{listed.stderr}")
    return {unit_of(line) for line in listed.stdout.splitlines() if "::" in line}


def run(
    parts: Sequence[Part],
    for_pytest: Sequence[str],
    *,
    record: bool = False,
    reports: Path = REPORTS,
) -> int:
    """Run each part, also after one has failed. Return 0 only if each of them passed tests."""
    outcomes: list[durations.Outcome] = []
    lines, status = [], 0
    for part, ended, took_s in _runs(parts, for_pytest, reports):
        report = reports / f"{part.name}.xml"
        found = durations.outcomes_in(report) if report.exists() else []
        passed = ended == 0 and any(each.result == "passed" for each in found)
        skipped = _skipped_files(found)
        passed = passed and not (skipped and part.needs_every_file)
        lines.append(f"{part.name}: {'ok' if passed else 'FAILED'} after {took_s:.0f} s")
        lines += [f"  {each.file}::{each.name}" for each in found if each.result == "failed"]
        lines += [f"  all tests were skipped: {file}" for file in skipped]
        outcomes += found
        status = status or int(not passed)
    if record:
        durations.record(durations.updated(durations.recorded(), outcomes, ROOT))
    count = Counter(each.result for each in outcomes)
    print("", *lines, sep="\n")
    print(f"{count['passed']} passed, {count['failed']} failed, {count['skipped']} skipped")
    return status


def _runs(parts: Sequence[Part], for_pytest: Sequence[str], reports: Path) -> Iterator[tuple[Part, int, float]]:
    """Run the parts until one is interrupted.  Yield each with its exit status and its seconds."""

    def command(part: Part) -> list[str]:
        report = reports / f"{part.name}.xml"
        report.unlink(missing_ok=True)
        argv = [sys.executable, "-m", "pytest", f"--junitxml={report}", *part.arguments]
        return [*(("nice", "-n", "19") if part.is_filler else ()), *argv, *for_pytest]

    for part, following in zip(parts, (*parts[1:], None), strict=True):
        if part.is_filler:
            continue
        filler, began_s = following if following and following.is_filler else None, time.monotonic()
        with ThreadPoolExecutor() as pool:
            quiet = partial(subprocess.run, cwd=ROOT, capture_output=True, text=True)
            beside = None if filler is None else pool.submit(quiet, command(filler))
            ended = _run_in_memory(command(part)) if part.is_in_memory else subprocess.call(command(part), cwd=ROOT)
            yield part, ended, time.monotonic() - began_s
        if filler is not None and beside is not None:
            print(beside.result().stdout + beside.result().stderr, end="")
            yield filler, beside.result().returncode, time.monotonic() - began_s
        if ended == _INTERRUPTED:
            return


def _run_in_memory(argv: Sequence[str]) -> int:
    """Run pytest with its temporary files in memory, where `fsync` is free. Tests also start programs there."""
    memory = in_memory()
    if memory is None or os.statvfs(memory).f_flag & os.ST_NOEXEC:
        return subprocess.call(argv, cwd=ROOT)
    with tempfile.TemporaryDirectory(prefix="fm-", dir=memory, ignore_cleanup_errors=True) as room:
        Path(room).chmod(0o1777)
        # pytest's own choice would make the paths too long for Unix sockets.
        return subprocess.call([*argv, f"--basetemp={room}/pytest"], cwd=ROOT, env=os.environ | {"TMPDIR": room})


def _skipped_files(found: Sequence[durations.Outcome]) -> list[str]:
    """The files of which no test ran. One that skips itself on import has only a module name."""
    ran = {each.file for each in found if each.result != "skipped"}
    return sorted({each.file or each.name for each in found if each.file not in ran})


if __name__ == "__main__":
    reset_signals()
    sys.exit(main(sys.argv[1:]))
