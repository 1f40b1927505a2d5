"""Runs tiers of the tests. `./dev test` installs what they need, and calls this."""

import argparse
import os
import random
import shutil
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from bench.harness.scratch import in_memory
from flightmode.health.node_checks import judge_free_space
from flightmode.signals import reset_signals
from tests.tiers import changes, durations, release, resumable, seeds, shards, subjects
from tests.tiers.checkout import git, imports_from, resolve_commit
from tests.tiers.marks import EXTENDED, PARALLEL, SIMULATION, STORY, WEEKLY, file_of, tier_of, unit_of

ROOT = Path(__file__).parents[2]
REPORTS = ROOT / ".flightmode" / "tests"
_RECENT_COMMITS = 10
_INTERRUPTED = 2
_NO_TESTS = 5
_HOSTS_DISK = "/var/tmp"
_HOSTS_NEED_GB = 4


@dataclass(frozen=True, slots=True)
class Part:
    """One run of pytest."""

    name: str
    arguments: tuple[str, ...]
    needs_every_file: bool = False
    """It fails if all tests of a file are skipped."""
    may_be_empty: bool = False
    """It does not fail if it selects no test."""
    is_beside: bool = False
    """It starts with the part before it, and the next part waits for both."""
    is_filler: bool = False
    """It starts with the part before it, at the lowest priority. No other part waits for it."""
    is_in_memory: bool = False
    """Its temporary files are in memory, if there is room."""


def _by_file(workers: int) -> tuple[str, ...]:
    return f"--numprocesses={workers}", "--dist=loadfile", "--no-loadscope-reorder"


_BY_CASE = ("--numprocesses=logical", "--dist=load", "--maxschedchunk=1")
_SERVERS = ("tests/integration", "tests/contract")
_COMMANDS = ("tests/unit/cli", "tests/unit/operations", "tests/unit/parts")
"""About half of the unit tests' time."""
_NOT_UNIT = tuple(f"--ignore={folder}" for folder in (*_SERVERS, *_COMMANDS, SIMULATION, "tests/house", "tests/hosts"))
CORE_PARTS = (
    Part("servers", ("-m", "core and not alone", *_SERVERS, *_by_file(3)), is_in_memory=True),
    Part("unit", ("-m", "core", *_NOT_UNIT), is_beside=True, is_in_memory=True),
    Part("commands", ("-m", "core", *_COMMANDS), is_beside=True, is_in_memory=True),
    # The simulator's time is virtual, so it can wait for a free core for minutes.
    Part("simulation", ("-m", "core", SIMULATION, "--timeout=900"), is_filler=True),
    Part("house", ("-m", "core", "tests/house", "--timeout=900"), is_filler=True),
    Part("cluster", ("-m", "core and alone", "tests/integration/test_end_to_end.py")),
)
"""For two cores. Each worker imports all files of its part, so several small parts cost less than a large one."""
_PARALLEL_MARKS = f"{EXTENDED} and {PARALLEL} and not {WEEKLY}"
_SERIAL_MARKS = f"{EXTENDED} and not {PARALLEL} and not {WEEKLY}"
_PARALLEL_PARTS = (
    Part("extended-parallel", ("-m", _PARALLEL_MARKS, f"--ignore={SIMULATION}", *_by_file(4))),
    Part("extended-simulation", ("-m", _PARALLEL_MARKS, SIMULATION, *_BY_CASE)),
)
_SERIAL_PART = Part("extended", ("-m", _SERIAL_MARKS))
_WEEKLY_PART = Part(WEEKLY, ("-m", WEEKLY, SIMULATION, *_BY_CASE))
EXTENDED_PARTS = (*_PARALLEL_PARTS, _SERIAL_PART)
STORY_PARTS = (Part("stories", ("-m", STORY, "tests/hosts"), needs_every_file=True),)
ALL_PARTS = (_SERIAL_PART, *STORY_PARTS, *_PARALLEL_PARTS, _WEEKLY_PART, *CORE_PARTS)
"""What CI runs least comes first, because it fails most often."""
RELEASE_PARTS = (Part("stories", release.TESTS),)
"""It has the name of a part of `ALL_PARTS`, so that `--all` takes over its results."""
_IN_A_SLICE = ("-m", f"not core and not long and not {WEEKLY}")
_IN_EACH_SLICE = (
    f"{SIMULATION}test_seeds.py",
    f"{SIMULATION}backups/test_backup_seeds.py",
    "tests/house/test_errors.py",
    "tests/house/test_shape.py",
    "tests/house/test_shellcheck.py",
)


def _build_parser() -> argparse.ArgumentParser:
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
    tier.add_argument("--subject", metavar="NAME", nargs="?", const="", help="all tiers of one subject")
    tier.add_argument("--release", action="store_true", help="the end-to-end tests that a release must pass")
    tier.add_argument("--all", action="store_true", help="every test that has no result yet for this commit")
    tier.add_argument("--slice", metavar="COMMIT", help="the longer tests that CI runs for it")
    drawn = random.randrange(10**6, 10**9)
    tier.add_argument("--new-seeds", metavar="FIRST", nargs="?", type=int, const=drawn, help="keeps those that fail")
    tier.add_argument("--record", action="store_true", help="copy the durations of earlier runs into the checkout")
    parser.add_argument("--list", action="store_true", help="with --subject: only print its test files")
    parser.add_argument("--shard", metavar="I/N", type=shards.parse_shard, help="with --all: one of N machines' share")
    parser.add_argument("--since", metavar="COMMIT", help="with --all or --release: keep its unaffected results")
    return parser


def main(argv: Sequence[str]) -> int:
    parser = _build_parser()
    wanted, for_pytest = parser.parse_known_args(argv)
    if wanted.shard and not wanted.all:
        parser.error("--shard needs --all")
    if wanted.list and wanted.subject is None:
        parser.error("--list needs --subject")
    if wanted.all or wanted.release:
        if for_pytest:
            parser.error(f"--all and --release judge a commit, and take no options for pytest: {for_pytest[0]}")
        return _judge_commit(is_release=wanted.release, shard=wanted.shard, since=wanted.since)
    if wanted.since:
        parser.error("--since needs --all or --release")
    if wanted.subject is not None:
        return _run_subject(wanted.subject, for_pytest, only_list=wanted.list)
    if wanted.record:
        durations.record_noted(ROOT, REPORTS)
        return 0
    if wanted.new_seeds is not None:
        return _try_new_seeds(wanted.new_seeds, for_pytest)
    if wanted.slice:
        return run(slice_of(wanted.slice), for_pytest)
    # An option may leave out a part of a file.
    return run(wanted.parts or CORE_PARTS, for_pytest, is_timed=set(for_pytest) <= {"-q", "-v"})


def _judge_commit(*, is_release: bool, shard: shards.Shard | None, since: str | None) -> int:
    if not imports_from(ROOT, "flightmode"):
        sys.exit(f"Python does not find flightmode in {ROOT}. Unset PYTHONPATH, or run ./dev clean --all.")
    # The hosts share this disk, and a cluster that warns of it never becomes green.
    disk = shutil.disk_usage(_HOSTS_DISK)
    if judge_free_space("", (disk.free - _HOSTS_NEED_GB * 1e9) / disk.total).is_concern:
        sys.exit(f"The hosts need a fifth of the disk of {_HOSTS_DISK} free, and {_HOSTS_NEED_GB} GB more. Make room.")
    arguments = {part.name: part.arguments for part in (RELEASE_PARTS if is_release else ALL_PARTS)}
    return resumable.run_all(arguments, ROOT, REPORTS, shard=shard, since=since, is_release=is_release)


def _run_subject(subject: str, for_pytest: Sequence[str], *, only_list: bool) -> int:
    if subject not in subjects.SUBJECTS:
        problem = f"There is no subject `{subject}`." if subject else "Name a subject."
        sys.exit(f"{problem} {subjects.describe_all(ROOT, durations.recorded())}")
    files = subjects.list_files(subject, ROOT)
    if only_list:
        print(*files, sep="\n")
        return 0
    return run(parts_of(files), for_pytest, is_timed=set(for_pytest) <= {"-q", "-v"})


def parts_of(files: Sequence[str]) -> list[Part]:
    """Return the parts that run all tiers of these files, the fastest first."""
    stories = [file for file in files if tier_of(file, set()) == STORY]
    others = [file for file in files if file not in stories]
    parts = [
        Part("subject-core", ("-m", "core", *others, *_by_file(3)), may_be_empty=True, is_in_memory=True),
        Part("subject-parallel", ("-m", _PARALLEL_MARKS, *others, *_by_file(4)), may_be_empty=True),
        Part("subject-serial", ("-m", _SERIAL_MARKS, *others), may_be_empty=True),
    ]
    left_out = [f"--deselect={test}" for test in durations.recorded()[STORY] if subjects.is_only_weekly(test)]
    story_part = Part("subject-stories", (*stories, *left_out), needs_every_file=True, may_be_empty=True)
    # Without any file, pytest would run all tests.
    return (parts if others else []) + ([story_part] if stories else [])


def _try_new_seeds(first: int, for_pytest: Sequence[str]) -> int:
    print(f"To repeat this run: ./dev test --new-seeds {first}", flush=True)
    os.environ[seeds.VARIABLE] = str(first)
    part = Part("new-seeds", ("-m", "seeded", *git(ROOT, "grep", "-l", "^@with_seeds", "tests"), *_BY_CASE))
    try:
        return run([part], for_pytest)
    finally:
        seeds.keep_failed(each.name for each in _read_report(part, REPORTS) if each.result == "failed")


def slice_of(commit: str) -> tuple[Part, ...]:
    """Print what the slice of this commit holds, and return it. It depends on the changed files, not on the hash."""
    full = resolve_commit(ROOT, commit)
    # The oldest commit of a shallow clone would seem to add every file.
    recent = ("-c", "log.showRoot=false", "log", f"-{_RECENT_COMMITS}")
    changed = set(git(ROOT, *recent, "--name-only", "--format=", full))
    known, tests = durations.recorded(), changes.ChangeMap(ROOT)
    units = _units_beyond_core().difference(_IN_EACH_SLICE)
    seconds = {unit: durations.estimate_s(known, tier_of(file_of(unit), {"slow"}), unit) for unit in units}
    chosen, left_out = changes.choose_slice((tests.find_closest(changed), tests.find_tests(changed)), seconds)
    print(f"To repeat this run: ./dev test --slice {full[:12]}")
    for title, files in (("for recent changes", chosen), ("left out for lack of time", left_out)):
        print(f"{title}:", *files or ["none"], sep="\n  ", flush=True)
    fixed = Part("seeds", (*_IN_A_SLICE, *_IN_EACH_SLICE, *_BY_CASE))
    return (fixed, Part("slice", (*_IN_A_SLICE, *sorted(chosen)))) if chosen else (fixed,)


def _units_beyond_core() -> set[str]:
    argv = [sys.executable, "-m", "pytest", "--collect-only", "-q", *_IN_A_SLICE]
    listed = subprocess.run(argv, cwd=ROOT, capture_output=True, text=True, check=False)
    if listed.returncode != 0:
        sys.exit(f"pytest can't collect the tests:\n{listed.stdout[-3000:]}{listed.stderr}")
    return {unit_of(line) for line in listed.stdout.splitlines() if "::" in line}


def run(
    parts: Sequence[Part],
    for_pytest: Sequence[str],
    *,
    is_timed: bool = False,
    reports: Path = REPORTS,
) -> int:
    """Run each part, also after one has failed. Return 0 only if each that must have tests passed some."""
    outcomes: list[durations.Outcome] = []
    lines, status = [], 0
    for part, ended, took_s in _runs(parts, for_pytest, reports):
        if part.may_be_empty and ended == _NO_TESTS:
            lines.append(f"{part.name}: no tests")
            continue
        found = _read_report(part, reports)
        passed = ended == 0 and any(each.result == "passed" for each in found)
        skipped = _skipped_files(found)
        passed = passed and not (skipped and part.needs_every_file)
        lines.append(f"{part.name}: {'ok' if passed else 'FAILED'} after {took_s:.0f} s")
        lines += [f"  {each.file}::{each.name}" for each in found if each.result == "failed"]
        lines += [f"  all tests were skipped: {file}" for file in skipped]
        outcomes += found
        status = status or int(not passed)
    if is_timed and outcomes:
        durations.note_run(outcomes, ROOT, reports)
    count = Counter(each.result for each in outcomes)
    print("", *lines, sep="\n")
    print(f"{count['passed']} passed, {count['failed']} failed, {count['skipped']} skipped")
    return status or int(count["passed"] == 0)


def _read_report(part: Part, reports: Path) -> list[durations.Outcome]:
    report = reports / f"{part.name}.xml"
    return durations.outcomes_in(report) if report.exists() else []


def _runs(parts: Sequence[Part], for_pytest: Sequence[str], reports: Path) -> list[tuple[Part, int, float]]:
    """Run the parts until one is interrupted.  Return each with its exit status and its seconds."""
    started: dict[Part, Future[tuple[int, float]]] = {}
    with ThreadPoolExecutor(len(parts)) as pool:
        for part in parts:
            if not (part.is_beside or part.is_filler):
                statuses = [ended.result()[0] for each, ended in started.items() if not each.is_filler]
                if _INTERRUPTED in statuses:
                    break
            started[part] = pool.submit(_run_part, part, for_pytest, reports)
        return [(part, *ended.result()) for part, ended in started.items()]


def _run_part(part: Part, for_pytest: Sequence[str], reports: Path) -> tuple[int, float]:
    """Return pytest's exit status and its seconds. A part that runs beside another prints only at its end."""
    report, began_s = reports / f"{part.name}.xml", time.monotonic()
    report.unlink(missing_ok=True)
    argv = ["nice", "-n", "19"] if part.is_filler else []
    argv += [sys.executable, "-m", "pytest", f"--junitxml={report}", *part.arguments, *for_pytest]
    output = subprocess.PIPE if part.is_beside or part.is_filler else None
    with _room_in_memory(part) as room:
        # pytest's own choice would make the paths too long for Unix sockets.
        argv += [f"--basetemp={room}/pytest"] if room else []
        environment = os.environ | ({"TMPDIR": room} if room else {})
        done = subprocess.run(argv, cwd=ROOT, env=environment, stdout=output, text=True, check=False)
    if done.stdout:
        print(f"\n{done.stdout}", end="", flush=True)
    return done.returncode, time.monotonic() - began_s


@contextmanager
def _room_in_memory(part: Part) -> Iterator[str | None]:
    """Yield a folder in memory, where `fsync` is free, or None. Tests also start programs there."""
    memory = in_memory() if part.is_in_memory else None
    if memory is None or os.statvfs(memory).f_flag & os.ST_NOEXEC:
        yield None
        return
    with tempfile.TemporaryDirectory(prefix="fm-", dir=memory, ignore_cleanup_errors=True) as room:
        Path(room).chmod(0o1777)
        yield room


def _skipped_files(found: Sequence[durations.Outcome]) -> list[str]:
    """The files of which no test ran. One that skips itself on import has only a module name."""
    ran = {each.file for each in found if each.result != "skipped"}
    return sorted({each.file or each.name for each in found if each.file not in ran})


if __name__ == "__main__":
    reset_signals()
    sys.exit(main(sys.argv[1:]))
