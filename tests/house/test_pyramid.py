"""The selections of `./dev test --subject` and `./dev test --release`."""

import ast
import re
from pathlib import Path

import pytest

from tests.hosts.released import OLDEST
from tests.tiers import __main__ as runner
from tests.tiers import durations, release, subjects
from tests.tiers.marks import CORE, STORY, may_have_core_tests, tier_of

ROOT = Path(__file__).parents[2]


def find_tier(test_id: str) -> str:
    """Return the tier of a test, from the marks in its source. Fail if there is no such test."""
    file, name = test_id.partition("[")[0].split("::")
    source = (ROOT / file).read_text()
    functions = [node for node in ast.parse(source).body if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)]
    decorators = {function.name: function.decorator_list for function in functions}
    marks = set(re.findall(r"pytest\.mark\.(\w+)", " ".join(map(ast.unparse, decorators[name]))))
    if not may_have_core_tests(file, source):
        marks.add("slow")
    return tier_of(file, marks)


def list_promises() -> list[str]:
    """Return the bold words that begin each promise: those of the fault model, and those under "Promised"."""
    page = (ROOT / "docs/guarantees.md").read_text()
    sections = re.findall(r"(?ms)^## (?:The fault model|Promised)\n(.*?)(?=^## )", page)
    assert len(sections) == 2
    bold = re.findall(r"(?ms)^(?:- |\| )?\*\*(.+?)\*\*", "".join(sections))
    return [" ".join(words.split()) for words in bold if not words.startswith("Outside")]


def test_each_promise_has_one_row_of_tests() -> None:
    rows = {promise: [words for words in release.PROMISES if words in promise] for promise in list_promises()}
    assert [promise for promise, matching in rows.items() if len(matching) != 1] == []
    assert sorted(matching[0] for matching in rows.values()) == sorted(release.PROMISES)


@pytest.mark.parametrize("promise", release.PROMISES)
def test_a_promise_is_tested_before_each_release(promise: str) -> None:
    tests = release.PROMISES[promise]
    assert tests
    assert [test for test in tests if test not in release.TESTS and find_tier(test) != CORE] == []


def test_the_tests_of_a_release_exist_and_fit_into_its_time() -> None:
    assert {find_tier(test) for test in release.TESTS} == {STORY}
    seconds = durations.recorded()
    assert sum(durations.estimate_s(seconds, STORY, test) for test in release.TESTS) <= release.BUDGET_S


def test_a_release_upgrades_from_the_last_released_commit() -> None:
    commits = re.findall(r"(?m)^\| ([0-9a-f]{7,}) \|", (ROOT / "contributing/releasing.md").read_text())
    assert commits[-1] == release.LAST_RELEASE
    assert (ROOT / f"tests/house/released/{release.LAST_RELEASE}.txt").exists()


def test_each_pattern_of_a_subject_names_a_file() -> None:
    files = subjects.list_test_files(ROOT)
    patterns = " ".join(subjects.SUBJECTS.values()).split()
    assert [pattern for pattern in patterns if not any(subjects.matches(file, pattern) for file in files)] == []


def test_a_subject_has_tests_of_every_tier(capsys: pytest.CaptureFixture[str]) -> None:
    assert runner.main(["--subject", "backups", "--list"]) == 0
    files = capsys.readouterr().out.split()
    assert {file.split("/")[1] for file in files} == {"unit", "simulation", "contract", "integration", "hosts"}
    assert "tests/integration/alerts/test_alerts.py" not in files


def test_the_end_to_end_tests_of_each_subject_fit_into_its_time() -> None:
    """They run one after the other, whereas the recorded times of the other tiers overlap.

    The one test of `releases` misses the budget, because it waits for three trials and a stalled worker in real time.
    """
    stories = durations.recorded()[STORY]
    seconds = {name: subjects.sum_recorded_s({*subjects.list_files(name, ROOT)}, stories) for name in subjects.SUBJECTS}
    assert seconds.pop("releases") <= 36 * 60
    assert {name: took_s for name, took_s in seconds.items() if took_s > subjects.BUDGET_S} == {}


def test_a_subject_upgrades_only_from_the_last_release() -> None:
    (part,) = runner.parts_of(["tests/hosts/test_upgrade.py"])
    assert f"--deselect={release.UPGRADE.replace(release.LAST_RELEASE, OLDEST)}" in part.arguments
    assert f"--deselect={release.UPGRADE}" not in part.arguments


def test_an_unknown_subject_lists_the_known_ones() -> None:
    with pytest.raises(SystemExit, match=r"(?s)no subject `backup`.*\n  backups +\d+ min\n"):
        runner.main(["--subject", "backup"])


@pytest.mark.parametrize(("keyword", "status"), [pytest.param("test_it", 0, marks=pytest.mark.slow), ("absent", 1)])
@pytest.mark.slow
def test_a_subject_may_lack_a_tier_but_not_all_of_them(tmp_path: Path, keyword: str, status: int) -> None:
    file = tmp_path / "test_shop.py"
    file.write_text("def test_it(): pass\n")
    arguments = ("--disable-plugin-autoload", "-c", "/dev/null", "-p", "no:cacheprovider", str(file), "-k")
    parts = [runner.Part(name, (*arguments, name), may_be_empty=True) for name in ("missing", keyword)]
    assert runner.run(parts, [], reports=tmp_path) == status
