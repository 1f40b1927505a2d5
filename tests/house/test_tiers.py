"""The tiers: each test runs in one of them, and each slice can be repeated."""

import subprocess
from pathlib import Path

import pytest

from chaos.programs import bin_dir
from tests.tiers import __main__ as runner
from tests.tiers import durations, rotation
from tests.tiers.marks import CORE, EXTENDED, STORY, TIERS, is_parallel, tier_of

ROOT = Path(__file__).parents[2]
SECONDS = {f"tests/integration/test_{letter}.py": 150 for letter in "abcdefgh"}


@pytest.mark.parametrize(
    ("file", "marks", "tier"),
    [
        ("tests/unit/test_cli.py", set(), CORE),
        ("tests/integration/test_fence.py", {"integration", "timeout"}, CORE),
        ("tests/integration/test_fence.py", {"integration", "timing"}, EXTENDED),
        ("tests/integration/test_lab.py", {"hosts"}, EXTENDED),
        ("tests/simulation/test_seeds.py", {"long"}, EXTENDED),
        ("tests/contract/test_desk.py", {"slow"}, EXTENDED),
        ("tests/hosts/test_sweep.py", set(), STORY),
    ],
)
def test_folder_and_marks_decide_the_tier(file: str, marks: set[str], tier: str) -> None:
    assert tier_of(file, marks) == tier


@pytest.mark.parametrize(
    ("file", "marks", "fixtures", "parallel"),
    [
        ("tests/simulation/test_seeds.py", {"long"}, set(), True),
        ("tests/integration/test_postgres_server.py", {"slow"}, {"machine"}, True),
        ("tests/integration/test_postgres_server.py", {"timing"}, {"machine"}, False),
        ("tests/integration/test_restore.py", {"slow"}, {"here"}, False),
    ],
)
def test_clusters_and_limits_of_time_never_run_beside_other_tests(
    file: str, marks: set[str], fixtures: set[str], parallel: bool
) -> None:
    assert is_parallel(file, marks, fixtures) == parallel


def test_each_collected_test_is_in_exactly_one_tier(request: pytest.FixtureRequest) -> None:
    for item in request.session.items:
        assert len({mark.name for mark in item.iter_markers()} & set(TIERS)) == 1, item.nodeid


@pytest.mark.slow_but_first
@pytest.mark.parametrize("outer", [0, 1])
@pytest.mark.parametrize("inner", [0, 1])
def test_of_costly_cases_only_the_first_is_core(request: pytest.FixtureRequest, outer: int, inner: int) -> None:
    assert request.node.get_closest_marker(EXTENDED if outer or inner else CORE)


def test_only_the_end_to_end_test_is_marked_alone() -> None:
    """The runner names that file, so another test with the mark would never run."""
    files = (ROOT / "tests").rglob("*.py")
    marked = [path.name for path in files if "mark." + "alone" in path.read_text()]
    assert marked == ["test_end_to_end.py"]


@pytest.mark.parametrize("program", ["pgbouncer", str(bin_dir("postgresql-18") / "postgres")])
def test_a_core_test_can_t_start_a_program_of_the_longer_tiers(program: str) -> None:
    with pytest.raises(pytest.fail.Exception, match="mark this test `slow`"):
        subprocess.run([program, "--version"], check=False)


def test_the_rotation_begins_at_every_file_in_turn() -> None:
    firsts = [rotation.choose(number, [], SECONDS).rotation[0] for number in range(len(SECONDS))]
    assert firsts == sorted(SECONDS)


def test_a_slice_keeps_to_its_budget_and_names_what_it_leaves_out() -> None:
    changed = ["README.md", "tests/integration/test_g.py", "tests/integration/test_h.py"]
    chosen = rotation.choose(0, changed, SECONDS)
    assert chosen.for_changes == ("tests/integration/test_g.py",)
    assert chosen.left_out == ("tests/integration/test_h.py",)
    assert chosen.rotation == ("tests/integration/test_a.py", "tests/integration/test_b.py")


def test_a_file_beyond_the_budget_gets_a_slice_of_its_own() -> None:
    long = "tests/hosts/test_upgrade.py"
    chosen = rotation.choose(0, [], {long: rotation.BUDGET_S + 1, **SECONDS})
    assert (chosen.rotation, chosen.for_changes) == ((long,), ())


def test_a_change_of_the_code_selects_its_tests() -> None:
    restore = "tests/integration/test_restore.py"
    changed = ["flightmode/operations/backups/restore_beside_cluster.py"]
    assert rotation.choose(0, changed, {**SECONDS, restore: 100}).for_changes == (restore,)


def test_the_stories_of_a_file_are_timed_and_chosen_one_by_one() -> None:
    file = "tests/hosts/test_upgrade.py"
    ran = [durations.Outcome(file, f"test_it[{old}]", STORY, 200, "passed") for old in "abc"]
    seconds = durations.updated({}, ran, ROOT)[STORY]
    assert seconds == {f"{file}::test_it[{old}]": 200 for old in "abc"}
    chosen = rotation.choose(0, [file], seconds)
    assert (*chosen.rotation, *chosen.for_changes, *chosen.left_out) == tuple(seconds)


def test_the_table_of_changes_names_only_what_exists() -> None:
    named = [path for paths, tests in rotation.TESTS_FOR.items() for path in (*paths, *tests)]
    assert [path for path in named if not (ROOT / path).exists()] == []


def test_recording_sums_up_files_and_forgets_removed_ones() -> None:
    ran = [durations.Outcome("dev", name, CORE, 1.4, "passed") for name in ("one", "two")]
    old = {CORE: {"dev": 9, "gone.py": 5}, STORY: {"LICENSE": 7}}
    assert durations.updated(old, ran, ROOT) == {CORE: {"dev": 3}, STORY: {"LICENSE": 7}}


@pytest.mark.parametrize(
    ("body", "status", "last_line"),
    [
        ("assert 1 + 1 == 2", 0, "2 passed, 0 failed, 0 skipped"),
        ("assert 1 + 1 == 3", 1, "1 passed, 1 failed, 0 skipped"),
        ("import pytest; pytest.skip()", 1, "1 passed, 0 failed, 1 skipped"),
        ("import os; os._exit(0)", 1, "1 passed, 0 failed, 0 skipped"),
    ],
)
def test_a_run_succeeds_only_if_every_part_passed_tests(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], body: str, status: int, last_line: str
) -> None:
    parts = []
    for name, text in (("first", body), ("second", "assert True")):
        file = tmp_path / f"test_{name}.py"
        file.write_text(f"def test_it():\n    {text}\n")
        parts.append(runner.Part(name, ("--disable-plugin-autoload", "-c", "/dev/null", str(file))))
    assert runner.run(parts, ["-p", "no:cacheprovider"], reports=tmp_path) == status
    assert capsys.readouterr().out.splitlines()[-1] == last_line


def test_a_failure_beside_another_part_fails_the_run(tmp_path: Path) -> None:
    parts = []
    for name, is_filler in (("main", False), ("filler", True)):
        file = tmp_path / f"test_{name}.py"
        file.write_text(f"def test_it():\n    assert not {is_filler}\n")
        arguments = ("--disable-plugin-autoload", "-c", "/dev/null", str(file))
        parts.append(runner.Part(name, arguments, is_filler=is_filler))
    assert runner.run(parts, ["-p", "no:cacheprovider"], reports=tmp_path) == 1


@pytest.mark.parametrize("needs_every_file", [False, True])
def test_a_file_whose_tests_were_all_skipped_is_named(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], needs_every_file: bool
) -> None:
    """One story needs no hosts, so the stories would pass on a machine that can't have any."""
    for name, text in (("runs", "pass"), ("skips", "import pytest; pytest.skip()")):
        body = f"def test_it(record_property):\n    record_property('file', '{name}')\n    {text}\n"
        (tmp_path / f"test_{name}.py").write_text(body)
    arguments = ("--disable-plugin-autoload", "-c", "/dev/null", str(tmp_path))
    part = runner.Part("both", arguments, needs_every_file)
    assert runner.run([part], ["-p", "no:cacheprovider"], reports=tmp_path) == needs_every_file
    assert capsys.readouterr().out.splitlines()[-2] == "  all tests were skipped: skips"
