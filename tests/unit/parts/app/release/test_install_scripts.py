"""Tests the shell around a build.  tests/integration/test_build.py has the real installers."""

import compileall
import hashlib
import io
import os
import subprocess
import sys
import tarfile
from dataclasses import replace
from pathlib import Path

import pytest

from flightmode.config import parse_config
from flightmode.config.app import Application
from flightmode.model.app.app_paths import PRODUCTION
from flightmode.parts.app.machines import disk_scripts
from flightmode.parts.app.project.rules.build_plan import plan_build
from flightmode.parts.app.release.archive import read_plan
from flightmode.parts.app.release.source.build_command_wrapper import wrap_command
from flightmode.parts.app.release.source.install_scripts import get_locked_uv, install_packages, install_tools
from flightmode.parts.app.release.source.pack import pack_release
from flightmode.parts.app.release.source.reuse_bytecode import reuse_bytecode
from flightmode.parts.app.release.source.steps import Build, distrust_builds
from flightmode.provision.release.package_lock import read_own_lock
from tests.unit.parts.app.deploy.two_machines import WITHOUT_ENTRY
from tests.unit.parts.app.machines.scratch import Scratch
from tests.unit.parts.app.project.projects import commit
from tests.unit.parts.app.project.samples import make_project, read_sample


@pytest.mark.parametrize("signals", ["", "trap '' PIPE;"], ids=["default", "as under systemd"])
@pytest.mark.parametrize(
    ("command", "succeeds"),
    [
        ('yes "yes" | head -n 1 && true', True),
        ("yes | false", False),
        ("false | tee", False),
        ("seq 1000000 | head -n 1", False),
    ],
)
def test_only_yes_may_lose_its_reader(signals: str, command: str, succeeds: bool) -> None:
    words = ["sh", "-c", f'{signals} exec "$@"', "sh", *wrap_command(command)]
    assert (subprocess.run(words, capture_output=True, check=False).returncode == 0) == succeeds


@pytest.mark.slow
def test_a_python_stays_while_a_kept_release_names_it(tmp_path: Path) -> None:
    machine = Scratch(tmp_path)
    (machine.root / "built").mkdir(parents=True)
    for release, python in (("a", "3.12.1"), ("b", "3.12.10")):
        (machine.root / "releases" / release).mkdir(parents=True)
        (machine.root / "pythons" / python).mkdir(parents=True)
        (machine.root / "built" / release).write_text(f"{machine.root}/pythons/{python}/bin/python")
    assert machine.sh("set -e\n" + disk_scripts.prune_releases(PRODUCTION, ["b"])).status == 0
    assert [path.name for path in (machine.root / "pythons").iterdir()] == ["3.12.10"]


@pytest.mark.parametrize(
    ("tool", "words"),
    [
        ("uv", "--no-dev --frozen"),
        ("poetry-2", "poetry install --no-interaction --only main --no-root"),
        ("pdm", "pdm install --check --frozen-lockfile --prod"),
        ("pipenv", "pipenv sync"),
        ("pylock", "-r pylock.toml"),
    ],
)
def test_no_installer_may_renew_the_lock(tool: str, words: str) -> None:
    assert f"{words}\n" in install_packages("/app", plan_build(make_project(read_sample(tool))))


def test_root_takes_only_the_locked_uv_and_never_runs_it(tmp_path: Path) -> None:
    machine = Scratch(tmp_path)
    locked = get_locked_uv()
    plan = plan_build(make_project({"requirements.txt": "", ".python-version": "3.14"}))
    script = install_tools(PRODUCTION, plan, None)
    assert "--require-hashes" in script
    assert all(digest in script for digest in locked.wheels.values())
    for directory in (machine.root, tmp_path / "run"):
        directory.mkdir()
    machine.program("app/uv", "#!/bin/sh\ntouch $MACHINE/ran\n")
    machine.program("bin/systemd-run", '#!/bin/sh\necho "$@" >> $MACHINE/calls\n')
    digest = hashlib.sha256((machine.root / "uv").read_bytes()).hexdigest()
    (machine.root / "uv.installed").write_text(f"{locked.version} {digest}  -\n")
    assert machine.sh(f"set -e\n{script}").status == 0
    assert "DynamicUser=yes" in (tmp_path / "calls").read_text()
    assert not (tmp_path / "ran").exists()
    machine.program("app/uv", "another")
    machine.program("bin/nice", "#!/bin/sh\necho installs; exit 1")
    assert machine.sh(f"set -e\n{script}").out == "installs\n"


RECORDING_UV = """#!/bin/sh
[ "${0##*/}" = uv ] || { echo "$0 $*"; exit; }
echo "$@"
mkdir -p "$UV_CACHE_DIR/installer/bin"
for each in poetry pdm pipenv; do ln -sf "$0" "$UV_CACHE_DIR/installer/bin/$each"; done
"""


def record_uv_calls(root: Path, files: dict[str, str], *, has_old_hash: bool = False) -> list[str]:
    """Run a project's installation with a uv that prints its arguments."""
    (root / "uv").write_text(RECORDING_UV)
    (root / "uv").chmod(0o755)
    plan = replace(plan_build(make_project(files)), has_old_hash=has_old_hash)
    script = f"python() {{ :; }}\npython={sys.executable}\n{install_packages(str(root), plan)}"
    return subprocess.check_output(["sh", "-ec", script], cwd=root, text=True).splitlines()


def test_a_project_gets_the_uv_that_it_requires(tmp_path: Path) -> None:
    files = read_sample("uv")
    files["pyproject.toml"] += '[tool.uv]\nrequired-version = "0.9.5"'
    calls = record_uv_calls(tmp_path, files)
    assert [call.partition("--from uv==0.9.5 uv ")[2][:4] for call in calls] == ["venv", "sync"]


def test_requirements_come_after_the_setuptools_that_heroku_gives(tmp_path: Path) -> None:
    calls = record_uv_calls(tmp_path, {"requirements.txt": "gunicorn==20.1.0"})
    assert ["--require-hashes" in call for call in calls[1:]] == [True, False]
    assert calls[-1].endswith("requirements.txt")
    assert "setuptools==80." in install_packages("/app", plan_build(make_project({"requirements.txt": ""})))


@pytest.mark.slow
def test_a_tool_that_runs_in_the_environment_must_fit_its_python(tmp_path: Path) -> None:
    calls = record_uv_calls(tmp_path, read_sample("pipenv"))
    assert calls[2].endswith(f"--python {sys.executable} {tmp_path}/cache/installer")


@pytest.mark.slow_but_first
@pytest.mark.parametrize("sample", ["poetry-2", "pdm", "pipenv"])
def test_an_installer_comes_only_with_the_hashes_of_the_lock(tmp_path: Path, sample: str) -> None:
    tool = sample.partition("-")[0]
    calls = record_uv_calls(tmp_path, read_sample(sample))
    assert "--only-binary :all: --no-deps --require-hashes" in calls[-2]
    assert calls[-1].startswith(f"{tmp_path}/cache/installer/bin/{tool} ")
    script = install_packages("/app", plan_build(make_project(read_sample(sample))))
    assert all(h in script for package in read_own_lock().installers[tool] for h in package.wheels.values())
    # Linux limits one argument to 128 kB, and the whole build is one.
    assert len(script) < 50_000


def test_a_project_that_accepts_the_locked_uv_gets_no_other(tmp_path: Path) -> None:
    files = read_sample("uv")
    files["pyproject.toml"] += '[tool.uv]\nrequired-version = ">=0.5"'
    assert [call.split()[0] for call in record_uv_calls(tmp_path, files)] == ["venv", "sync"]


def test_pdm_does_not_judge_a_hash_that_it_has_forgotten(tmp_path: Path) -> None:
    call = record_uv_calls(tmp_path, read_sample("pdm"), has_old_hash=True)[-1]
    assert call.endswith("/pdm sync --prod")


def test_an_archive_of_an_older_flightmode_is_built_as_it_was() -> None:
    written = io.BytesIO()
    with tarfile.open(fileobj=written, mode="w:gz") as archive:
        archive.addfile(tarfile.TarInfo("poetry.lock"))
    assert read_plan(written.getvalue()) is None
    assert "-r requirements.txt" in install_packages("/app", None)


def test_only_an_unchanged_module_takes_over_its_bytecode(tmp_path: Path) -> None:
    old = tmp_path / "old"
    new = tmp_path / "new"
    for home, value in ((old, 1), (new, 2)):
        home.mkdir()
        (home / "same.py").write_text("def f(): ...")
        for name in ("changed.py", "stale.py"):
            (home / name).write_text(f"a = {value}")
            os.utime(home / name, (5, 5))
    os.utime(old / "same.py", (5, 5))
    compileall.compile_dir(old, quiet=2)
    (old / "stale.py").write_text("a = 2")
    (new / "loop").symlink_to(new)
    (new / "added").mkdir()
    (new / "added/same.py").write_text("def f(): ...")
    left = reuse_bytecode(str(old), str(new), sys.implementation.cache_tag)
    assert sorted(left) == [f"{new}/{name}.py" for name in ("added/same", "changed", "stale")]
    code = "import same, changed, stale; print(changed.a, stale.a, same.f.__code__.co_filename)"
    process = subprocess.run([sys.executable, "-vESc", code], cwd=new, capture_output=True, text=True, check=True)
    assert process.stdout == f"2 2 {new}/same.py\n"
    assert f".pyc matches {new}/same.py" in process.stderr


@pytest.mark.slow
@pytest.mark.parametrize("hook", ["bin/pre_compile", "bin/post_compile"])
def test_a_script_for_heroku_is_named_until_a_command_names_it(tmp_path: Path, hook: str) -> None:
    commit(tmp_path, {"requirements.txt": "", hook: "false"})
    assert f"`bash {hook}`" in pack_release(tmp_path, "HEAD", Application()).caution
    assert not pack_release(tmp_path, "HEAD", Application(build=f"# {hook}")).caution
    subprocess.run(wrap_command(f"# {hook}"), check=True)


@pytest.mark.slow
def test_a_module_that_the_build_replaces_has_no_stale_bytecode(tmp_path: Path) -> None:
    """All files of a commit have the same time, and Python compares only that and the size."""
    config = parse_config(f'{WITHOUT_ENTRY}build = "mv live.py mode.py"')
    commit(tmp_path / "shop", {"requirements.txt": "", "mode.py": "DEBUG = 1", "live.py": "DEBUG = 0"})
    machine = Scratch(tmp_path)
    (machine.root / "archives").mkdir(parents=True)
    (machine.root / "archives/a").write_bytes(pack_release(tmp_path / "shop", "HEAD", config.app).archive)
    machine.program("app/uv", "#!/bin/sh\nmkdir -p .venv/bin; ln -sf /usr/bin/python3 .venv/bin/python; : > .venv/a.py")
    script = f"""mkdir {PRODUCTION.built_markers_dir} {tmp_path}/new && cd {tmp_path}/new || exit
touch {PRODUCTION.last_python_file}
{Build("a").render_sandboxed_part(config)}
.venv/bin/python -BSc 'import mode; print(mode.DEBUG)'"""
    assert machine.sh(script).out == "0\n"
    assert {path.name.partition(".")[0] for path in (tmp_path / "new").rglob("*.pyc")} == {"a", "mode"}


@pytest.mark.slow
@pytest.mark.parametrize("is_distrusted", [False, True])
def test_no_build_uses_the_bytecode_or_the_cache_of_distrusted_ones(tmp_path: Path, is_distrusted: bool) -> None:
    config = parse_config(WITHOUT_ENTRY)
    commit(tmp_path / "shop", {"requirements.txt": "", "mode.py": "WHO = 'owner'"})
    machine = Scratch(tmp_path)
    for folder in ("archives", "built", "cache/wheels", "releases/old", "releases/new"):
        (machine.root / folder).mkdir(parents=True)
    (machine.root / "archives/new").write_bytes(pack_release(tmp_path / "shop", "HEAD", config.app).archive)
    machine.program("app/uv", "#!/bin/sh\nmkdir -p .venv/bin; ln -sf /usr/bin/python3 .venv/bin/python")
    planted = machine.sh(f"""set -e; cd {PRODUCTION.releases_dir}/old; ln -s "$PWD" {PRODUCTION.current_link}
echo -n "WHO = 'thief'" > mode.py; touch -d @5 mode.py; /usr/bin/python3 -m compileall -q .
echo -n "WHO = 'owner'" > mode.py; touch -d @5 mode.py {PRODUCTION.last_python_file}""")
    assert planted.status == 0
    if is_distrusted:
        assert machine.sh(distrust_builds(PRODUCTION)).status == 0
    assert (machine.root / "cache").exists() is not is_distrusted
    script = f"""cd {PRODUCTION.releases_dir}/new || exit
{Build("new").render_sandboxed_part(config)}
.venv/bin/python -BSc 'import mode; print(mode.WHO)'"""
    assert machine.sh(script).out == ("owner\n" if is_distrusted else "thief\n")


def test_builds_are_not_distrusted_while_one_runs(tmp_path: Path) -> None:
    machine = Scratch(tmp_path)
    (machine.root / "releases").mkdir(parents=True)
    script = f"mkdir -p {PRODUCTION.deploy_dir}\n{distrust_builds(PRODUCTION)}"
    refused = machine.sh(f"systemctl() {{ echo activating; }}\n{script}")
    assert (refused.status, refused.err) == (1, "a deploy is running there\n")
    assert machine.sh(f"systemctl() {{ echo inactive; }}\n{script}").status == 0
