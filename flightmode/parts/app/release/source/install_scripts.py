"""The shell commands that install uv, a Python and a release's packages.  Pure.

`root` is the directory that holds the releases, uv, the Pythons and the cache.  Root runs neither
uv nor anything that uv has downloaded.
"""

import json
from shlex import split
from typing import Final

from packaging.specifiers import SpecifierSet

from flightmode.model.app.app_paths import AppInstance
from flightmode.model.hosts.durable_shell import render_durable_move, render_durable_write
from flightmode.parts.app.project.rules import build_failures
from flightmode.parts.app.project.rules.build_plan import BuildPlan, PackageInstaller
from flightmode.parts.app.project.rules.lock_files import LOCK_FILES
from flightmode.parts.app.project.rules.python_ranking import SURVEYED
from flightmode.parts.app.project.rules.python_version import PythonRange
from flightmode.parts.app.release.source import reuse_bytecode, wheel_survey
from flightmode.program_files import render_program
from flightmode.provision.commands.apt_install import install_command
from flightmode.provision.commands.throwaway_user import render_systemd_run
from flightmode.provision.release.package_lock import LockedPackage, read_own_lock
from flightmode.remote.system_python import SYSTEM_PYTHON, module_source_argv
from flightmode.shell_template import sh

_PYTHON_INSTALL_S: Final = 1800
_LOCKED_OPTIONS: Final = '--only-binary :all: --no-deps --require-hashes -r "$scratch/locked.txt"'
_SHA256SUM: Final = (
    f"{SYSTEM_PYTHON} -IS -c "
    """'import hashlib, sys; print(hashlib.file_digest(sys.stdin.buffer, "sha256").hexdigest(), " -")'"""
)
"""Prints the same as `sha256sum`, which on Debian 12 does not use the CPU's SHA instructions, and is far slower."""

HAS_BUILD_TOOLS: Final = sh(
    t"""[ "$(dpkg-query --status {build_failures.BUILD_TOOLS} | grep -c '^Status: .* ok installed')" """
    t"-ge {len(build_failures.BUILD_TOOLS)} ]"
)
INSTALL_BUILD_TOOLS: Final = install_command(["--no-remove", "--no-upgrade", *build_failures.BUILD_TOOLS])


def install_tools(at: AppInstance, plan: BuildPlan | None, mirror: str | None) -> str:
    """Install what the build needs.  Set `$python` to the release's interpreter."""
    lines = [install_uv_and_git(at, plan), f"python={SYSTEM_PYTHON}"]
    if plan and plan.python.specifier:
        lines.append(_install_python(at, plan.python, mirror))
    return "\n".join(lines)


def install_uv_and_git(at: AppInstance, plan: BuildPlan | None) -> str:
    """Install uv, and git if a package comes from a repository."""
    lines = [_install_uv(at.root)]
    if plan and plan.needs_git:
        quietly = f'said=$({install_command(["git"])} 2>&1) || {{ echo "$said"; exit 1; }}'
        lines.append(f"command -v git >/dev/null || {quietly}")
    return "\n".join(lines)


def _install_uv(root: str) -> str:
    """Replace any other uv by the locked one.  Debian's pip checks its hash, and only unpacks it.

    `uv.installed` has its version and checksum, so that nobody has to run it to know them.
    """
    uv = f"{root}/uv"
    locked = get_locked_uv()
    fingerprint = f'"{locked.version} $({_SHA256SUM} 2>/dev/null < {uv})"'
    return render_program(
        __file__,
        "install_uv.sh",
        uv=uv,
        version_and_checksum=fingerprint,
        system_python=SYSTEM_PYTHON,
        requirement=locked.render_requirement(),
        failure_message=f"{build_failures.NO_UV} {locked.version}",
        move_into_place=render_durable_move(f"{uv}.new/bin/uv", uv),
        mark_as_installed=render_durable_write(f"echo {fingerprint}", f"{uv}.installed"),
    )


def _install_python(at: AppInstance, python: PythonRange, mirror: str | None) -> str:
    """Take Debian's Python if it fits, and else one of uv's.  Only root can write to those.

    uv checks each download against the checksum in its list.  It sees an empty directory in place
    of the Pythons, so it can't change an earlier one.  When it has ended, root takes the new one
    over.  Its link `cpython-3.N` is left behind, because it would give the older releases each new
    patch version.
    """
    home = f"{at.root}/pythons"
    draft = f"{at.root}/pythons.new"
    request = f"{python.specifier},==3.{python.choose_minor()}.*"
    option = "--python-downloads-json-url" if (mirror or "").endswith(".json") else "--mirror"
    source = [option, mirror.rstrip("/")] if mirror else []
    uv = f"env -C / UV_PYTHON_INSTALL_DIR={home} UV_NO_CACHE=1 UV_NO_PROGRESS=1 PATH=/usr/bin"
    uv += f" {at.root}/uv python"
    find = f"{uv} find --system --no-project --no-python-downloads"
    managed = sh(t"{find:raw} --managed-python {request}")
    look = sh(t"{find:raw} --no-managed-python {python.specifier} 2>/dev/null || {managed:raw}")
    download = sh(t"""{uv:raw} install --no-bin {[*source, request]}
find {home} -maxdepth 1 -type l -delete
python=$({managed:raw})
"$python" -I -m compileall -qq -x /tests?/ "${{python%/bin/*}}"/lib/python3.*/ || :""")
    failed = f"{build_failures.NO_PYTHON} {python.specifier} ({python.source or 'its packages'})"
    fail = sh(t"{{ rm -rf {draft}; cat {at.log_file}; echo {failed}; exit 1; }}")
    return render_program(
        __file__,
        "install_python.sh",
        look_unprivileged=_run_unprivileged(at, look),
        at=at,
        home=home,
        draft=draft,
        download_unprivileged=_run_unprivileged(at, download, f"BindPaths={draft}/open:{home}"),
        fail=fail,
        move_each_into_place=render_durable_move('"$each"', '"$to"', is_tree=True),
    )


def _run_unprivileged(at: AppInstance, script: str, *properties: str) -> str:
    """Run a script without the application's secrets, and leave its output in `at.log_file`.

    The script is in a file, because systemd would expand each `$` of an argument.
    """
    file = f"{at.deploy_dir}/script"
    limits = ("Type=oneshot", f"TimeoutStartSec={_PYTHON_INSTALL_S}", "Nice=10")
    return sh(t"""printf '%s\\n' {script} > {file} &&
    install -m 600 /dev/null {at.log_file} &&
    {render_systemd_run(at.log_file, *limits, *properties):raw} /bin/sh -e {file} 2>>{at.log_file}""")


def install_packages(root: str, plan: BuildPlan | None) -> str:
    """Fill `.venv` for the interpreter `$python`, as the application's user.

    uv would link to the files of its cache, and the next build could then change this release.
    No installer may read settings from the home directory, which the running application can write.
    Each of uv's Pythons has its own cache, because a compiled package may link to that Python.
    """
    uv = f"{root}/uv"
    steps = _install_without_plan(uv) if plan is None else _install_by_plan(uv, plan)
    return f"rm -rf .venv\n{_render_installer_shell(root, plan, steps)}"


def _install_without_plan(uv: str) -> str:
    """Install an archive without a plan as the Flightmode that packed it did, so that a new machine gets the same."""
    return f"""if [ -e uv.lock ]; then
    {uv} sync --python "$python" --no-dev --frozen
elif [ -e requirements.txt ]; then
    {uv} venv --quiet --python "$python" .venv
    {uv} pip install --python .venv/bin/python -r requirements.txt
else
    {uv} sync --python "$python" --no-dev
fi"""


def _install_by_plan(own_uv: str, plan: BuildPlan) -> str:
    uv = _choose_uv(own_uv, plan.uv_version)
    pip = f'{uv} pip install --python "$VIRTUAL_ENV/bin/python"'
    lines = [f'{uv} venv --quiet --no-project --python "$python" .venv']
    if plan.package_list == "uv.lock" or plan.package_list not in LOCK_FILES:
        lines.append(sh(t"cd ./{plan.directory}"))
    if plan.installer is PackageInstaller.UV_SYNC:
        lock = ("--locked" if plan.is_dynamic else "--frozen") * (plan.package_list == "uv.lock")
        lines.append(f'{uv} sync --python "$python" --no-dev {lock}')
    elif plan.installer is PackageInstaller.UV_PIP:
        if plan.package_list not in LOCK_FILES:
            lines.append(_install_setuptools(pip))
        lines.append(sh(t"{pip:raw} -r {plan.package_list}"))
    else:
        if plan.installer is PackageInstaller.PIPENV:
            # Older Pipenvs left it out of their locks.
            lines.append(_install_setuptools(pip))
        lines.append(_run_package_manager(own_uv, plan))
    if plan.expected:
        lines.append(
            sh(
                t"{pip:raw} --dry-run --no-config --no-index -- {plan.expected} || "
                t"{{ echo {build_failures.LACKS_EXTRA:raw}; exit 1; }}"
            )
        )
    if plan.additions:
        freeze = f'{uv} pip freeze --quiet --python "$VIRTUAL_ENV/bin/python"'
        lines.append(
            render_program(
                __file__,
                "install_additions.sh",
                freeze=freeze,
                locked=plan.locked,
                pip=pip,
                additions=plan.additions,
                changes_lock=build_failures.CHANGES_LOCK,
            )
        )
    return "\n".join(lines)


def _run_package_manager(uv: str, plan: BuildPlan) -> str:
    """Let Poetry, PDM or Pipenv fill the active environment.  The tool stays outside of it."""
    # Pipenv and PDM run their own code in the environment, so an old Python needs an older tool.
    has_old_python = plan.installer is PackageInstaller.PDM and plan.python.choose_minor() < 11
    python = '"$python"' if has_old_python or plan.installer is PackageInstaller.PIPENV else SYSTEM_PYTHON
    tool = f'"$cache"/installer/bin/{plan.installer}'
    lines = [
        _install_package_manager(uv, python, plan.installer),
        'export NETRC="${NETRC:-$HOME/.netrc}" HOME="$scratch" XDG_CACHE_HOME="$cache/tools"',
        'export XDG_CONFIG_HOME="$scratch" NO_COLOR=1',
    ]
    if plan.installer is PackageInstaller.POETRY:
        root = "" if plan.is_package else " --no-root"
        lines += ["export POETRY_KEYRING_ENABLED=false"]
        lines += [f"{tool} install --no-interaction --only main{root}"]
    elif plan.installer is PackageInstaller.PDM:
        lines += ['export PDM_CHECK_UPDATE=false PDM_PYTHON="$VIRTUAL_ENV/bin/python"']
        verb = "sync" if plan.has_old_hash else "install --check --frozen-lockfile"
        lines += [f"{tool} {verb} --prod"]
    else:
        lines += ["export PIPENV_DONT_LOAD_ENV=1 PIPENV_NOSPIN=1 PIPENV_VERBOSITY=-1"]
        lines += [f"{tool} {'sync' if plan.package_list == 'Pipfile.lock' else 'install'}"]
    return "\n".join(lines)


def _install_package_manager(uv: str, python: str, installer: PackageInstaller) -> str:
    """Put the locked Poetry, PDM or Pipenv into `$cache/installer`, if all hashes are right.

    uv runs in `/`, so that it does not read the project's settings.
    """
    uv = f"{uv} --quiet --directory /"
    return f"""rm -rf "$cache/installer"
{uv} venv --no-project --python {python} "$cache/installer"
{_write_requirements(installer)}
{uv} pip install --python "$cache/installer/bin/python" {_LOCKED_OPTIONS}"""


def _install_setuptools(pip: str) -> str:
    """Install `pkg_resources`, as Heroku long did.  Newer setuptools lack it.

    Many older packages import it, and `pip freeze` never lists it.  A requirements file can still
    ask for another version, and an index of one's own need not have it.
    """
    return f"{_write_requirements('setuptools')}\n{pip} --quiet {_LOCKED_OPTIONS} 2>/dev/null || :"


def _write_requirements(installer: str) -> str:
    """Write the file that `_LOCKED_OPTIONS` names."""
    lines = [package.render_requirement(has_marker=True) for package in read_own_lock().installers[installer]]
    return sh(t"printf '%s\\n' {lines} > \"$scratch/locked.txt\"")


def ask_for_wheels(root: str, plan: BuildPlan, archive: str) -> str:
    """Print an archive's `WheelSurvey`, as the application's user.  uv may run a package's setup.py for it."""
    request = {
        "uv": split(_choose_uv(f"{root}/uv", plan.uv_version)),
        "minors": list(SURVEYED),
        "files": plan.survey.files,
        "wanted": (*plan.survey.wanted, *plan.additions),
        "pins": plan.survey.pins,
    }
    steps = sh(t"""mkdir "$scratch/source"
cd "$scratch/source"
tar -xzf {archive}
cd ./{plan.directory}
{[*module_source_argv(wheel_survey), json.dumps(request)]}""")
    return f"set -e\npython={SYSTEM_PYTHON}\n{_render_installer_shell(root, plan, steps)}"


def compile_modules(earlier_release: str, folder: str) -> str:
    """Compile the modules in `.` or in `.venv`, because the running application can't write bytecode.

    A file with a syntax error is skipped.  Bytecode that is already there is replaced, because it may belong to another
    file with the same modification time.
    """
    return sh(t"""tag=$(.venv/bin/python -IS -c 'import sys; print(sys.implementation.cache_tag)')
(cd {folder} && {module_source_argv(reuse_bytecode)} {earlier_release:raw}/{folder} "$tag") > .venv/uncompiled
xargs -0r -n 400 -P "$(nproc)" .venv/bin/python -IS -W ignore -m compileall -fqq < .venv/uncompiled || :
rm .venv/uncompiled""")


def _render_installer_shell(root: str, plan: BuildPlan | None, steps: str) -> str:
    if plan and plan.needs_old_setuptools:
        steps = f"""echo 'setuptools<81' > "$scratch/old.txt"
export UV_BUILD_CONSTRAINT="$scratch/old.txt" PIP_BUILD_CONSTRAINT="$scratch/old.txt"
{steps}"""
    return render_program(__file__, "installer_shell.sh", root=root, steps=steps)


def get_locked_uv() -> LockedPackage:
    """Return the uv that machines get."""
    return next(tool for tool in read_own_lock().tools if tool.name == "uv")


def _choose_uv(uv: str, specifier: str) -> str:
    """Return the command of the locked uv, unless the project requires another version."""
    if get_locked_uv().version in SpecifierSet(specifier):
        return uv
    return sh(t"{uv} tool run --quiet --isolated --python {SYSTEM_PYTHON} --from {f'uv{specifier}'} uv")
