"""The tiers: each test runs in one of them, and each slice can be repeated."""

import subprocess
from pathlib import Path

import pytest

from chaos.programs import bin_dir
from tests.tiers import __main__ as runner
from tests.tiers import changes, durations, seeds, shards
from tests.tiers.checkout import git
from tests.tiers.marks import (
    CORE,
    EXTENDED,
    SIMULATION,
    STORY,
    TIERS,
    WEEKLY,
    is_parallel,
    may_have_core_tests,
    tier_of,
)

ROOT = Path(__file__).parents[2]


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
        ("tests/integration/test_restore.py", {"slow"}, {"scene"}, True),
        ("tests/integration/proxy/replay/test_gap.py", {"slow"}, {"rig"}, True),
    ],
)
def test_clusters_and_limits_of_time_never_run_beside_other_tests(
    file: str, marks: set[str], fixtures: set[str], parallel: bool
) -> None:
    assert is_parallel(file, marks, fixtures, "from tests.integration.live_cluster import Live\n") == parallel


@pytest.mark.parametrize(
    ("name", "marks", "parallel"),
    [
        ("proxy/test_drivers", {"slow"}, True),
        ("proxy/test_drivers", {"timing"}, False),
        ("backups/test_backups", {"slow"}, False),
        ("test_lab", {"slow"}, False),
        ("test_etcd_upkeep", {"slow"}, False),
        ("test_entry", {"slow"}, False),
    ],
)
def test_a_file_that_imports_no_cluster_runs_beside_others(name: str, marks: set[str], parallel: bool) -> None:
    file = f"tests/integration/{name}.py"
    assert is_parallel(file, marks, set(), (Path(__file__).parents[2] / file).read_text()) == parallel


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


def test_only_simulations_are_marked_weekly() -> None:
    """The runner looks only there, so another test with the mark would never run."""
    marked = git(ROOT, "grep", "-lF", "mark." + WEEKLY, "tests")
    assert [file for file in marked if not file.startswith(SIMULATION)] == []


@pytest.mark.parametrize("program", ["pgbouncer", str(bin_dir("postgresql-18") / "postgres")])
def test_a_core_test_can_t_start_a_program_of_the_longer_tiers(program: str) -> None:
    with pytest.raises(pytest.fail.Exception, match="mark this test `slow`"):
        subprocess.run([program, "--version"], check=False)


@pytest.mark.parametrize(
    ("source", "is_imported"),
    [
        ("pytestmark = pytest.mark.slow", False),
        ("pytestmark = [\n    pytest.mark.integration,\n    pytest.mark.timing,\n]", False),
        ("pytestmark = pytest.mark.slow_but_first", True),
        ("pytestmark = [pytest.mark.integration]\n@pytest.mark.slow\ndef test_it(): ...", True),
        ("class TestIt:\n    pytestmark = pytest.mark.slow", True),
    ],
)
def test_the_core_tier_leaves_out_only_files_that_are_marked_as_a_whole(source: str, is_imported: bool) -> None:
    assert may_have_core_tests("tests/unit/test_it.py", source) == is_imported


def test_a_slice_keeps_to_its_budget_and_names_what_it_leaves_out() -> None:
    seconds = {"close": changes.BUDGET_S - 10, "huge": changes.BUDGET_S + 1, "a": 9, "b": 2, "unchanged": 1}
    assert changes.choose_slice([{"huge", "close"}, {"a", "b", "close"}], seconds) == (["close", "b"], ["huge", "a"])


def test_a_change_selects_the_tests_of_its_package_and_the_users_of_a_helper(tmp_path: Path) -> None:
    restore, keys, story = "tests/integration/test_restore.py", "tests/test_keys.py", "tests/hosts/test_it.py"
    sources = {
        "flightmode/pki/keys.py": "",
        "hosts/image.py": "",
        "tests/lab.py": "import hosts.image",
        restore: "",
        "tests/contract/alerts/test_notify.py": "",
        keys: "from flightmode.pki import (\n    keys,\n)",
        story: "from tests.lab import Lab",
    }
    for name, text in sources.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    git(tmp_path, "init")
    git(tmp_path, "add", ".")
    expected = {
        "README.md": set(),
        keys: {keys},
        "flightmode/operations/backups/any.py": {restore},
        "flightmode/alerts/rules/any.py": {"tests/contract/alerts/test_notify.py"},
        "flightmode/pki/other.py": {keys},
        "flightmode/pki/scripts/renew.sh": {keys},
        "hosts/image.py": {story},
        "hosts/boot.sh": {story},
        "tests/hosts/conftest.py": {story},
    }
    assert {path: changes.ChangeMap(tmp_path).find_tests([path]) for path in expected} == expected


def test_a_new_seed_that_fails_joins_the_fixed_ones(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    kept = tmp_path / "kept.json"
    kept.write_text('{"years": [9]}')
    monkeypatch.setenv(seeds.VARIABLE, "700")
    first, second = seeds.with_seeds("years", range(1, 3)).args[1]
    assert (first.values, second.values) == ((700,), (701,))
    seeds.keep_failed([f"test_it[{second.id}-15]"], kept)
    monkeypatch.delenv(seeds.VARIABLE)
    assert seeds.list_seeds("years", range(1, 3), kept) == [1, 2, 9, 701]
    assert seeds.list_seeds("backups", range(1, 3), kept) == [1, 2]


def test_shards_divide_the_time_and_only_the_simulator_s_files() -> None:
    seconds = {"tests/simulation/test_a.py": 80, "tests/integration/test_b.py": 40}
    tests = [f"{file}::test_it[{case}]" for file in seconds for case in range(4)]
    tiers = dict.fromkeys(tests, EXTENDED)
    found = [shards.select_tests(shards.Shard(number, 3), tiers, {EXTENDED: seconds}) for number in (1, 2, 3)]
    assert found == [set(tests[4:]), {tests[0], tests[2]}, {tests[1], tests[3]}]


@pytest.mark.parametrize(
    "words", ["--all --shard 0/2", "--all --shard 3/2", "--all --shard 2", "--since HEAD", "--release --shard 1/2"]
)
def test_a_wrong_shard_or_a_lone_option_of_all_is_refused(words: str) -> None:
    with pytest.raises(SystemExit, match=r"^2$"):
        runner.main(words.split())


def test_the_stories_of_a_file_are_timed_and_chosen_one_by_one() -> None:
    file = "tests/hosts/test_upgrade.py"
    ran = [durations.Outcome(file, f"test_it[{old}]", STORY, 200, "passed") for old in "abc"]
    seconds = durations.updated({}, ran, ROOT)[STORY]
    assert seconds == {f"{file}::test_it[{old}]": 200 for old in "abc"}
    assert changes.choose_slice([{file}], seconds) == (list(seconds)[:1], list(seconds)[1:])


def test_the_table_of_changes_names_only_what_exists() -> None:
    named = [path for paths, tests in changes.TESTS_FOR.items() for path in (*paths, *tests)]
    assert [path for path in named if not (ROOT / path).exists()] == []


def test_recording_sums_up_files_and_forgets_removed_ones() -> None:
    ran = [durations.Outcome("dev", name, CORE, 1.4, "passed") for name in ("one", "two")]
    ran.append(durations.Outcome("LICENSE", "ended early", STORY, 1, "failed"))
    old = {CORE: {"dev": 9, "gone.py": 5}, STORY: {"LICENSE": 7}}
    assert durations.updated(old, ran, ROOT) == {CORE: {"dev": 3}, STORY: {"LICENSE": 7}}


@pytest.mark.slow_but_first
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


@pytest.mark.slow
def test_a_report_names_a_test_as_pytest_selects_it(tmp_path: Path) -> None:
    file = tmp_path / "test_shop.py"
    file.write_text("def test_alone(): pass\nclass TestShop:\n    def test_it(self): pass\n")
    part = runner.Part("shop", ("--disable-plugin-autoload", "-c", "/dev/null", str(file)))
    assert runner.run([part], ["-p", "no:cacheprovider"], reports=tmp_path) == 0
    assert [each.name for each in durations.outcomes_in(tmp_path / "shop.xml")] == ["test_alone", "TestShop::test_it"]


@pytest.mark.slow
def test_a_failure_beside_another_part_fails_the_run(tmp_path: Path) -> None:
    parts = []
    for name, is_filler in (("main", False), ("filler", True)):
        file = tmp_path / f"test_{name}.py"
        file.write_text(f"def test_it():\n    assert not {is_filler}\n")
        arguments = ("--disable-plugin-autoload", "-c", "/dev/null", str(file))
        parts.append(runner.Part(name, arguments, is_filler=is_filler))
    assert runner.run(parts, ["-p", "no:cacheprovider"], reports=tmp_path) == 1


@pytest.mark.slow_but_first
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
