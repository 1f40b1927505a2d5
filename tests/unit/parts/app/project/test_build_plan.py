"""Tests which Python and which packages a project gets, with locks that the real tools wrote."""

import pytest

from flightmode.errors import LockStale, ProjectUnfit, PythonUnfit
from flightmode.parts.app.project.rules.build_plan import PackageInstaller, plan_build
from flightmode.parts.app.project.rules.choose_dependency_file import list_packages
from flightmode.parts.app.project.rules.committed_files import ProjectFiles
from flightmode.parts.app.project.rules.python_version import choose_python
from tests.unit.parts.app.project.samples import SAMPLES, STANDARD, make_project, read_sample


def ask_poetry(constraint: str) -> dict[str, str]:
    return {"pyproject.toml": f'[tool.poetry.dependencies]\npython = "{constraint}"'}


@pytest.mark.parametrize(
    ("files", "minors"),
    [
        ({".python-version": "# ours\r\n3.12\r\n3.11\r\n", "runtime.txt": "python-3.13.1"}, [12]),
        ({".python-version": "shop-env", "runtime.txt": "\ufeffpython-3.13.1\n"}, [13]),
        ({".python-version": "3.12.4/envs/shop", "pyproject.toml": STANDARD}, [12]),
        ({"pyproject.toml": STANDARD.replace(">=3.11", ">=3.12.3,<3.14")}, [12, 13]),
        ({"Pipfile": '[requires]\npython_version = "3.10"'}, [10]),
        (ask_poetry("~3.12"), [12]),
        (ask_poetry(">= 3.12 < 3.14"), [12, 13]),
        (ask_poetry("3.12.* || 3.14"), [12, 14]),
        (ask_poetry("^3.12"), list(range(12, 30))),
    ],
)
def test_each_way_to_name_a_python_counts(files: dict[str, str], minors: list[int]) -> None:
    python = choose_python(make_project(files))
    assert (python.list_minors(), python.choose_minor()) == (minors, minors[0])


@pytest.mark.parametrize("pin", ["3.10", "2.7.18", "pypy3.11", "3.14t", ">=three"])
def test_a_python_that_cannot_be_had_is_refused(pin: str) -> None:
    with pytest.raises(PythonUnfit, match=r"\.python-version asks for"):
        plan_build(make_project({".python-version": pin, "pyproject.toml": STANDARD}))


@pytest.mark.parametrize("lock", ["requirements.lock", "pylock.production.toml"])
def test_a_lock_under_another_name_is_not_ignored(lock: str) -> None:
    files = {"pyproject.toml": STANDARD, lock: "-e file:.\nhats==1.0"}
    with pytest.raises(LockStale, match=f"{lock} would be ignored"):
        plan_build(make_project(files))
    plan_build(make_project(files | {"requirements.txt": "-r requirements.lock" * ("req" in lock)}))


@pytest.mark.parametrize("file", ["setup.py", "requirements/base.txt"])
def test_a_project_never_gets_no_packages_in_place_of_its_list(file: str) -> None:
    files = {"pyproject.toml": "[tool.ruff]", "requirements-dev.txt": "ruff"}
    plan_build(make_project(files))
    with pytest.raises(ProjectUnfit, match=f"{file} would not be installed"):
        plan_build(make_project(files | {file: ""}))


def test_included_files_are_read_as_people_save_them() -> None:
    files = {
        "requirements.txt": "-r more/web.txt # ours\r\nDjango[argon2]==6 \\\r\n --hash=sha256:00",
        "more/web.txt": "--requirement=../requirements.txt\n-e git+https://a.test/b#egg=My_Lib",
    }
    project = ProjectFiles({name: text.encode("utf-16") for name, text in files.items()})
    assert list_packages(project) == {"django", "my-lib"}
    assert plan_build(project).needs_git
    with pytest.raises(ProjectUnfit, match=r"includes \.\./base\.txt"):
        plan_build(make_project({"requirements.txt": "-r ../base.txt"}))


@pytest.mark.slow
@pytest.mark.parametrize("tool", SAMPLES)
def test_a_lock_is_installed_by_its_tool_until_it_is_stale(tool: str) -> None:
    sample = SAMPLES[tool]
    files = {"pyproject.toml": "[tool.ruff]", **read_sample(tool)}
    plan = plan_build(make_project(files | {"requirements.txt": "hats==1.0"}))
    owner = {"uv": PackageInstaller.UV_SYNC, "pylock": PackageInstaller.UV_PIP}.get(tool, tool.partition("-")[0])
    assert (plan.package_list, plan.installer, plan.needs_git) == (sample.lock, owner, False)
    assert list_packages(make_project(files)) - {"shop"} == {"hats"}
    assert "hats==1.0" in plan_build(make_project(files), ["gunicorn"]).locked
    with pytest.raises(ProjectUnfit, match="would change"):
        plan_build(make_project(files), ["hats>1"])
    for change in (
        {sample.source: files[sample.source].replace('>=1"', '>=2"')},
        {sample.source: files[sample.source].replace("Hats", "caps")},
        {"requirements.txt": "hats==2.0"},
        {"requirements.txt": "caps"},
    ):
        with pytest.raises(LockStale):
            plan_build(make_project(files | change))
    with pytest.raises(ProjectUnfit, match="can't be read"):
        plan_build(make_project(files | {sample.lock: "<<<<<<< HEAD\n" + files[sample.lock]}))


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("Hats>=1", "Hats[box]>=1"),
        ("Hats>=1", "Hats>=1; python_version < '3.12'"),
        ("Hats>=1", "Hats @ git+https://a.test/hats"),
        ('"Hats>=1"', ""),
        ("dev = ", 'web = ["hats"]\ndev = '),
        (
            "[dependency-groups]",
            '[project.optional-dependencies]\na = ["caps"]\n[dependency-groups]',
        ),
        ("[dependency-groups]", '[tool.uv]\noverride-dependencies = ["hats"]\n[dependency-groups]'),
    ],
)
def test_every_change_makes_a_uv_lock_stale(old: str, new: str) -> None:
    files = read_sample("uv")
    plan_build(make_project(files | {"pyproject.toml": files["pyproject.toml"].replace('1"]', '1.0"]')}))
    files["pyproject.toml"] = files["pyproject.toml"].replace(old, new)
    with pytest.raises(LockStale, match="they differ in"):
        plan_build(make_project(files))


_OWN_INDEX = '[tool.uv.sources]\nhats = { index = "own", marker = "sys_platform == \'darwin\'" }\n'
_LOCAL = '[[package]]\nname = "NAME"\nsource = { editable = "PATH" }\n[package.metadata]\n'
_HATS = '{ name = "hats", specifier = ">=1"'


def lock_locally(name: str, path: str, *needs: str) -> str:
    """Return a package of uv.lock with its copy of what was asked for."""
    listed = ", ".join(f"{need} }}" for need in needs)
    return f"{_LOCAL.replace('NAME', name).replace('PATH', path)}requires-dist = [{listed}]\n"


@pytest.mark.parametrize(
    ("tables", "lock"),
    [
        pytest.param(
            _OWN_INDEX,
            lock_locally(
                "shop",
                ".",
                f"{_HATS}, marker = \"sys_platform != 'darwin'\"",
                f'{_HATS}, marker = "sys_platform == \'darwin\'", index = "https://a.test"',
            ),
            id="a source for another system",
        ),
        pytest.param(
            '[tool.uv]\nno-sources = true\nsources.hats.path = "../hats"',
            lock_locally("shop", ".", _HATS),
            id="no sources",
        ),
        pytest.param(
            '[project.optional-dependencies]\nall = ["shop[web]"]\nweb = ["caps"]',
            lock_locally(
                "shop",
                ".",
                _HATS,
                *(f'{{ name = "caps", marker = "extra == \'{extra}\'"' for extra in ("all", "web")),
            ),
            id="an extra that hatchling has expanded",
        ),
        pytest.param(
            '[dependency-groups]\ndocs = ["caps"]\n[tool.uv.dependency-groups]\ndocs.requires-python = ">=3.13"',
            lock_locally("shop", ".", _HATS)
            + 'requires-dev.docs = [{ name = "caps", marker = "python_full_version >= \'3.13\'" }]',
            id="a group with its own Python",
        ),
    ],
)
def test_a_uv_lock_is_fresh_although_uv_has_rewritten_a_list(tables: str, lock: str) -> None:
    plan_build(make_project({"pyproject.toml": STANDARD + tables, "uv.lock": lock}))
    changed = STANDARD.replace("Hats>=1", "Hats>=2") + tables
    with pytest.raises(LockStale, match="they differ in hats"):
        plan_build(make_project({"pyproject.toml": changed, "uv.lock": lock}))


def test_a_change_in_a_dependency_on_a_path_makes_a_uv_lock_stale() -> None:
    files = {
        "pyproject.toml": STANDARD.replace("Hats>=1", "till") + '[tool.uv.sources]\ntill.path = "till"',
        "till/pyproject.toml": STANDARD.replace("shop", "till"),
        "uv.lock": lock_locally("shop", ".", '{ name = "till", editable = "till"')
        + lock_locally("till", "till", _HATS),
    }
    plan_build(make_project(files))
    files["till/pyproject.toml"] = files["till/pyproject.toml"].replace("Hats>=1", "Hats>=2")
    with pytest.raises(LockStale, match="they differ in hats"):
        plan_build(make_project(files))


def test_a_lock_of_an_older_pdm_is_installed_until_it_is_stale() -> None:
    written = "ef7e6aef72cab6e83ed4cfbba1fd5c37374b81724bfb3c2ac27d4a28d405ec73"  # by PDM 2.12
    files = {
        "pyproject.toml": STANDARD.replace("Hats>=1", "six"),
        "pdm.lock": f'[metadata]\ncontent_hash = "sha256:{written}"',
    }
    assert plan_build(make_project(files)).has_old_hash
    with pytest.raises(LockStale):
        plan_build(make_project(files | {"pyproject.toml": STANDARD}))


@pytest.mark.parametrize(
    ("declared", "specifier"), [("^3.12", "==3.*,>=3.12"), ("3.12", "==3.12"), (">=3.12", ">=3.12")]
)
def test_poetry_reads_requires_python_in_its_own_way(declared: str, specifier: str) -> None:
    files = {"pyproject.toml": STANDARD.replace(">=3.11", declared), "poetry.lock": ""}
    assert choose_python(make_project(files)).specifier == specifier


def test_two_locks_must_agree() -> None:
    files = read_sample("pylock") | read_sample("uv")
    assert plan_build(make_project(files)).package_list == "uv.lock"
    files["pylock.toml"] = files["pylock.toml"].replace('version = "1.0"', 'version = "2.0"')
    with pytest.raises(LockStale, match=r"pylock\.toml and uv\.lock disagree"):
        plan_build(make_project(files))


def test_a_pipfile_counts_beside_a_pyproject_with_only_settings() -> None:
    files = {"Pipfile": SAMPLES["pipenv"].text, "pyproject.toml": "[tool.ruff]"}
    assert plan_build(make_project(files)).installer is PackageInstaller.PIPENV


def test_the_hint_quotes_the_name_of_an_ignored_lock() -> None:
    with pytest.raises(LockStale) as raised:
        plan_build(make_project({"pyproject.toml": STANDARD, "pylock.live (1).toml": ""}))
    assert raised.value.hint_text == "git log -3 'pylock.live (1).toml'"
