"""Tests which Python and tools two machines build with.  tests/integration/test_build.py has the real uv."""

import json
import re
import shutil
from dataclasses import asdict, dataclass, field
from pathlib import Path

import pytest
from uv import find_uv_bin

from flightmode.config import parse_config
from flightmode.parts.app.machines.deploy_machines import DeployMachines
from flightmode.parts.app.machines.links import SshLink
from flightmode.parts.app.machines.state import DeployMachineState
from flightmode.parts.app.project.rules.build_failures import NO_PYTHON
from flightmode.parts.app.project.rules.build_plan import plan_build
from flightmode.parts.app.project.rules.python_ranking import SURVEYED, SurveyedPackage, SurveyedPython, WheelSurvey
from flightmode.parts.app.release.source import install_scripts
from flightmode.parts.app.release.source import steps as source_steps
from flightmode.parts.app.release.source.builder import SourceBuilder
from flightmode.parts.app.release.source.pack import pack_release
from flightmode.parts.app.release.source.wheel_survey import survey_wheels
from flightmode.remote.port import RemoteCommandResult
from tests.integration.build_bed import write_wheel
from tests.unit.parts.app.deploy.two_machines import WITHOUT_ENTRY
from tests.unit.parts.app.project.failures_setup import TOO_OLD
from tests.unit.parts.app.project.projects import commit
from tests.unit.parts.app.project.samples import SAMPLES, make_project, read_sample

CONFIG = parse_config(WITHOUT_ENTRY, name="it")
NOT_COMPILED = "error: Failed to build `fast==1`"


def make_survey(last_wheel: int = 12, unfit: tuple[int, ...] = (), uploaded: str = "") -> WheelSurvey:
    plain = SurveyedPackage("plain", "1", has_wheel=False)
    packages = {
        minor: (plain, SurveyedPackage("fast", "1", minor <= last_wheel, uploaded))
        for minor in SURVEYED
        if minor not in unfit
    }
    return WheelSurvey(tuple(SurveyedPython(*package) for package in packages.items()), unfit)


@dataclass
class BuildingHost:
    debian: int = 13
    has: dict[str, int] = field(default_factory=dict)
    can_download: bool = True
    survey: WheelSurvey = field(default_factory=make_survey)
    failure: str = ""
    survey_failure: str = ""
    fails_from: int = 0
    current: str = ""
    is_half_built: bool = False
    news: list[object] = field(default_factory=list)
    actions: list[int | str] = field(default_factory=list)

    async def run(self, command: str, **_: object) -> RemoteCommandResult:
        if command.startswith("echo debian"):
            places = {"debian": self.debian, **self.has}
            return RemoteCommandResult(0, "".join(f"{key} /python3.{minor}\n" for key, minor in places.items()), "")
        if command.startswith("tail"):
            self.actions.append("survey")
            return RemoteCommandResult(0, json.dumps(asdict(self.survey)), "")
        problem = self._step(command)
        return RemoteCommandResult(int(bool(problem)), problem, "")

    def _step(self, command: str) -> str:
        if command.endswith(install_scripts.HAS_BUILD_TOOLS):
            return "" if "tools" in self.actions else "no"
        if command.endswith(install_scripts.INSTALL_BUILD_TOOLS):
            self.actions.append("tools")
        if "def reuse_bytecode" not in command:
            return self.survey_failure * ("def survey_wheels" in command)
        minor = int(match[1]) if (match := re.search(r"==3\.(\d+)\.\*", command)) else self.debian
        if minor != self.debian and not self.can_download:
            return f"{NO_PYTHON} 3.{minor}"
        self.actions.append(minor)
        if minor < self.fails_from:
            return ""
        return TOO_OLD if minor in self.survey.unfit else self.failure * ("setuptools<81" not in command)

    async def put(self, path: str, content: bytes, *, mode: int, owner: str) -> None: ...

    async def close(self) -> None: ...


async def build(home: Path, ams: BuildingHost, fra: BuildingHost, python: str = "") -> str:
    commit(home, {"requirements.txt": "fast==1", ".python-version": python})
    hosts = {"ams": ams, "fra": fra}
    machines = DeployMachines(CONFIG, {name: SshLink(CONFIG, host) for name, host in hosts.items()}, ams.news.append)
    built = {name: frozenset(() if host.is_half_built else host.has) for name, host in hosts.items()}
    machines.seen = {name: DeployMachineState(name, host.current, built=built[name]) for name, host in hosts.items()}
    builder = SourceBuilder(machines, "release", pack_release(home, "HEAD", CONFIG.app).archive)
    problems = await builder.build([name for name in hosts if "release" not in built[name]])
    return max((problem.text for problem in problems.values()), default="")


@pytest.mark.slow_but_first
@pytest.mark.parametrize(("python", "minor"), [("", 12), (">=3.9", 12), ("<3.12", 11), (">=3.13", 14)])
async def test_all_machines_get_the_newest_python_with_wheels(tmp_path: Path, python: str, minor: int) -> None:
    ams = BuildingHost()
    fra = BuildingHost(11)
    assert not await build(tmp_path, ams, fra, python)
    assert (ams.actions, fra.actions) == (["survey", minor], [minor])


@pytest.mark.slow
async def test_all_take_debians_python_if_one_cannot_download(tmp_path: Path) -> None:
    ams = BuildingHost(11)
    fra = BuildingHost(11, can_download=False)
    assert not await build(tmp_path, ams, fra)
    assert ams.actions[-1] == fra.actions[-1] == 11


@pytest.mark.slow
async def test_a_running_application_keeps_its_python_without_a_survey(tmp_path: Path) -> None:
    ams = BuildingHost()
    fra = BuildingHost(11, {"live": 11})
    assert not await build(tmp_path, ams, fra)
    assert ams.actions == fra.actions == [11]


@pytest.mark.slow_but_first
@pytest.mark.parametrize(("can_download", "minor"), [(True, 10), (False, 13)])
async def test_a_new_machine_follows_the_release(tmp_path: Path, can_download: bool, minor: int) -> None:
    ams = BuildingHost(can_download=can_download)
    fra = BuildingHost(has={"release": 10, "live": 12})
    assert not await build(tmp_path, ams, fra)
    assert (ams.actions, fra.actions) == ([minor], [])


async def test_a_machine_that_had_to_take_its_own_python_does_not_lead(tmp_path: Path) -> None:
    ams = BuildingHost(has={"live": 13})
    fra = BuildingHost(has={"live": 14})
    assert not await build(tmp_path, ams, fra)
    assert ams.actions == fra.actions == [14]


@pytest.mark.slow_but_first
@pytest.mark.parametrize(("python", "minor"), [("", 12), ("3.11", 11)])
async def test_packages_raise_the_python_only_if_the_project_allows(tmp_path: Path, python: str, minor: int) -> None:
    ams, fra = (BuildingHost(11, {"live": 11}, survey=make_survey(unfit=(11,))) for _ in range(2))
    problem = await build(tmp_path, ams, fra, python)
    assert (fra.actions[-1], problem.endswith("fit Python 3.12, but not 3.11")) == (minor, bool(python))


@pytest.mark.parametrize("package", ["fast", "plain"])
async def test_a_failed_compilation_gets_tools_and_then_a_hint(tmp_path: Path, package: str) -> None:
    ams, fra = (BuildingHost(has={"live": 13}, failure=NOT_COMPILED.replace("fast", package)) for _ in range(2))
    problem = await build(tmp_path, ams, fra)
    assert fra.actions == [13, "tools", 13]
    assert ("fit Python 3.12" in problem) == (package == "fast")


@pytest.mark.slow
async def test_no_hint_names_a_python_that_could_not_be_downloaded(tmp_path: Path) -> None:
    ams, fra = (BuildingHost(can_download=False, failure=NOT_COMPILED) for _ in range(2))
    assert (await build(tmp_path, ams, fra)).endswith(f"{NO_PYTHON} ==3.12.* (its packages)")


def test_only_a_pin_leads_to_a_very_old_python() -> None:
    assert [make_survey(9).rank_minors(SURVEYED, pinned)[0] for pinned in (["fast"], [])] == [9, 14]


@pytest.mark.slow
async def test_an_old_setup_py_gets_pkg_resources(tmp_path: Path) -> None:
    ams = BuildingHost(failure=f"{NOT_COMPILED}\nNo module named 'pkg_resources'")
    assert not await build(tmp_path, ams, BuildingHost(), "3.13")
    assert ams.actions == [13, 13]


@pytest.mark.parametrize(("day", "minor"), [("2021-04-06", 11), ("2024-09-30", 12), ("2024-10-08", 13), ("", 14)])
def test_pure_wheels_do_not_vouch_for_a_later_python(day: str, minor: int) -> None:
    survey = make_survey(14, uploaded=day)
    assert survey.rank_minors(SURVEYED, ["fast"])[0] == minor
    assert survey.rank_minors(SURVEYED, [])[0] == 14


@pytest.mark.slow_but_first
@pytest.mark.parametrize(("python", "minor"), [("", 11), (">=3.12", 14)])
async def test_a_source_that_compiles_only_on_debians_python_gets_that(tmp_path: Path, python: str, minor: int) -> None:
    failure = NOT_COMPILED.replace("fast", "plain")
    ams, fra = (BuildingHost(11, survey=make_survey(14), failure=failure, fails_from=13) for _ in range(2))
    assert await build(tmp_path, ams, fra, python) == failure * bool(python)
    assert ams.actions[-1] == fra.actions[-1] == minor


async def test_no_machine_changes_its_python_in_silence(tmp_path: Path) -> None:
    ams, fra = (BuildingHost(minor, {"live": minor, "own": minor}) for minor in (11, 13))
    assert not await build(tmp_path, ams, fra)
    assert re.findall(r"(\w+) goes from Python (.*?),", str(ams.news)) == [("fra", "3.13 to 3.11")]


def test_a_survey_leaves_the_log_of_the_failed_build() -> None:
    plan = plan_build(make_project({"requirements.txt": ""}))
    assert CONFIG.app.instance.log_file not in source_steps.SurveyWheels("a", plan).render_change(CONFIG)


@pytest.mark.slow
async def test_a_python_that_the_project_no_longer_allows_is_left(tmp_path: Path) -> None:
    ams, fra = (BuildingHost(has={"live": 11}) for _ in range(2))
    assert not await build(tmp_path, ams, fra, ">=3.12")
    assert fra.actions == [12]


async def test_a_machine_that_has_missed_a_deploy_does_not_lead(tmp_path: Path) -> None:
    ams = BuildingHost(has={"live": 10}, current="older")
    fra = BuildingHost(has={"live": 12})
    assert not await build(tmp_path, ams, fra)
    assert ams.actions == fra.actions == [12]


@pytest.mark.slow
async def test_the_remains_of_a_failed_build_do_not_choose(tmp_path: Path) -> None:
    ams, fra = (BuildingHost(has={"release": 14, "live": 12}, is_half_built=True) for _ in range(2))
    assert not await build(tmp_path, ams, fra)
    assert ams.actions == fra.actions == [12]


@pytest.mark.parametrize("tool", SAMPLES)
def test_a_lock_pins_its_packages(tool: str) -> None:
    survey = plan_build(make_project(read_sample(tool))).survey
    assert "hats" in survey.pinned
    assert "hats==1.0" in survey.pins


@pytest.mark.slow
def test_uv_tells_for_which_python_a_package_has_a_wheel(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    write_wheel(tmp_path, "fast", {}, "1").rename(tmp_path / "fast-1-cp312-none-any.whl")
    (tmp_path / "fast-1").mkdir()
    (tmp_path / "fast-1/PKG-INFO").write_text("Metadata-Version: 2.2\nName: fast\nVersion: 1\n")
    shutil.make_archive(str(tmp_path / "fast-1"), "gztar", tmp_path, "fast-1")
    uv = [find_uv_bin(), "--offline", "--no-config", f"--cache-dir={tmp_path}/cache"]
    assert survey_wheels(uv, [12, 13], [], ["--no-index", f"--find-links={tmp_path}", "fast"], []) == 0
    resolved = json.loads(capsys.readouterr().out)["resolved"]
    assert [python["packages"][0]["has_wheel"] for python in resolved] == [True, False]


@pytest.mark.slow
def test_uv_surveys_the_rest_if_a_source_does_not_build(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    write_wheel(tmp_path, "fast", {}, "1")
    (tmp_path / "old-1").mkdir()
    (tmp_path / "old-1/pyproject.toml").write_text('[build-system]\nrequires = []\nbuild-backend = "gone"')
    shutil.make_archive(str(tmp_path / "old-1"), "gztar", tmp_path, "old-1")
    uv = [find_uv_bin(), "--offline", "--no-config", f"--cache-dir={tmp_path}/cache"]
    assert survey_wheels(uv, [12], [], ["--no-index", f"--find-links={tmp_path}", "fast", "old"], ["old==1"]) == 1
    failure, _, last = capsys.readouterr().out.strip().rpartition("\n")
    assert "`old==1`" in failure
    assert [package["name"] for package in json.loads(last)["resolved"][0]["packages"]] == ["fast"]


@pytest.mark.slow_but_first
@pytest.mark.parametrize(("failure", "actions"), [(NOT_COMPILED, ["tools", "survey", 12]), ("no uv", [13])])
async def test_the_other_packages_choose_if_one_fails_in_the_survey(
    tmp_path: Path, failure: str, actions: list[int | str]
) -> None:
    ams = BuildingHost(survey_failure=failure)
    assert not await build(tmp_path, ams, BuildingHost())
    assert ams.actions == actions


async def test_the_first_failure_counts_if_debians_python_is_no_better(tmp_path: Path) -> None:
    ams, fra = (BuildingHost(failure=NOT_COMPILED) for _ in range(2))
    assert await build(tmp_path, ams, fra) == NOT_COMPILED
    assert "The error below is that of 3.12" in str(ams.news)


async def test_debians_python_is_not_tried_if_the_packages_exclude_it(tmp_path: Path) -> None:
    ams, fra = (BuildingHost(11, survey=make_survey(unfit=(11,)), failure=NOT_COMPILED) for _ in range(2))
    assert await build(tmp_path, ams, fra)
    assert fra.actions == [12, "tools", 12]
