"""The steps that build a release from source on one machine, in the order of their use.  Pure.

Each may be repeated.  choose_python.py sends them.
"""

from dataclasses import dataclass
from typing import Final

from flightmode.config import Config
from flightmode.model.app.app_paths import PRODUCTION, AppInstance
from flightmode.model.hosts.durable_shell import (
    render_close_cache,
    render_durable_write,
    render_flush,
    render_open_cache,
)
from flightmode.parts.app.machines import lock_scripts
from flightmode.parts.app.machines.sandbox import BUILD_LIMITS, SPARE_MB, run_in_sandbox
from flightmode.parts.app.machines.steps import LockedStep, MachineStep, Release
from flightmode.parts.app.project.rules.build_plan import BuildPlan
from flightmode.parts.app.release.source import install_scripts
from flightmode.parts.app.release.source.build_command_wrapper import wrap_command
from flightmode.parts.app.release.source.install_scripts import (
    ask_for_wheels,
    compile_modules,
    install_packages,
    install_tools,
    install_uv_and_git,
)
from flightmode.program_files import render_program
from flightmode.remote.system_python import SYSTEM_PYTHON
from flightmode.shell_template import sh

PYTHON_PLACES: Final = ("release", "live", "own")
"""Where `ListPythons` looks: in this release, in production's current one, and in this instance's current one."""


@dataclass(frozen=True, slots=True)
class ListPythons(MachineStep):
    """Print a line `PLACE …/python3.N` for Debian's Python, and for each of `PYTHON_PLACES` that has a release."""

    release: Release

    def render(self, config: Config, token: str) -> str:
        at = config.app.instance
        directories = f"{at.releases_dir}/{self.release}", PRODUCTION.current_link, at.current_link
        lines = [f'echo debian "$(realpath {SYSTEM_PYTHON})"']
        for place, directory in zip(PYTHON_PLACES, directories, strict=True):
            lines.append(sh(t"echo {place} {directory}/.venv/lib/python3.*"))
        return "\n".join(lines)


@dataclass(frozen=True, slots=True)
class SurveyWheels(LockedStep):
    """Ask uv for which Pythons the release's packages have wheels.

    The answer goes to the check's log, because the user still needs the log of a failed build.
    """

    release: Release
    plan: BuildPlan

    def render_change(self, config: Config) -> str:
        at = config.app.instance
        script = ask_for_wheels(at.root, self.plan, f"{at.archives_dir}/{self.release}")
        properties = [f"ReadWritePaths={at.cache_dir}", *BUILD_LIMITS]
        return f"""{install_uv_and_git(at, self.plan)}
{render_open_cache(at.cache_dir)}
install -d -m 750 -o {at.user} -g {at.user} {at.cache_dir}
{run_in_sandbox(config, at.check_unit, ".", script, properties, ":")}"""


@dataclass(frozen=True, slots=True)
class ReadWheelSurvey(MachineStep):
    """Print the answer of `SurveyWheels`, as JSON."""

    def render(self, config: Config, token: str) -> str:
        return f"tail -n 1 {config.app.instance.check_log_file}"


@dataclass(frozen=True, slots=True)
class Build(LockedStep):
    """Unpack and build a release as the application's user, make it read-only, and mark it as built.

    build_release.sh is the part that root runs, and build_in_sandbox.sh the part of the application's user.
    """

    release: Release
    plan: BuildPlan | None = None
    """None for an archive that has no plan."""

    def render_change(self, config: Config) -> str:
        at = config.app.instance
        release = self.release
        home = f"{at.releases_dir}/{release}"
        properties = [f"ReadWritePaths={home} {at.cache_dir}", *BUILD_LIMITS]
        script = self.render_sandboxed_part(config)
        # After a traceback the directory stays, so that the probe can find the missing settings in it.
        # The next deploy prunes it.
        clean_up = sh(t'if [ "$free" -lt {SPARE_MB} ] || ! grep -q ^Traceback {at.log_file}; then rm -rf {home}; fi')
        return render_program(
            __file__,
            "build_release.sh",
            install_tools=install_tools(at, self.plan, config.app.python_mirror),
            at=at,
            release=release,
            home=home,
            open_cache=render_open_cache(at.cache_dir),
            build_in_sandbox=run_in_sandbox(config, at.build_unit, release, script, properties, clean_up),
            flush_home=render_flush(sh(t"{home}")),
            close_cache=render_close_cache(at.cache_dir),
            mark_as_built=render_durable_write(
                f"cat {at.last_python_file}", sh(t"{at.built_markers_dir}/{release}"), f"{at.root}/draft"
            ),
        )

    def render_sandboxed_part(self, config: Config) -> str:
        """Return the script that installs the packages, runs `app.build`, and compiles the modules."""
        at = config.app.instance
        return render_program(
            __file__,
            "build_in_sandbox.sh",
            at=at,
            release=self.release,
            install_packages=install_packages(at.root, self.plan),
            compile_packages=compile_modules("$earlier", ".venv"),
            project=f"./{self.plan.directory if self.plan else ''}",
            build_command=wrap_command(config.app.build),
            compile_project=compile_modules("$earlier", "."),
        )


@dataclass(frozen=True, slots=True)
class RequireBuildTools(LockedStep):
    """Succeed if the machine has all of `BUILD_TOOLS`."""

    def render_change(self, config: Config) -> str:
        return install_scripts.HAS_BUILD_TOOLS


@dataclass(frozen=True, slots=True)
class InstallBuildTools(LockedStep):
    """Install the compilers and headers with apt."""

    def render_change(self, config: Config) -> str:
        return install_scripts.INSTALL_BUILD_TOOLS


def distrust_builds(at: AppInstance) -> str:
    """Return the script that keeps later builds from reusing the cache or the bytecode of earlier ones.

    The script fails while a step runs.
    """
    return render_program(
        __file__,
        "distrust_builds.sh",
        at=at,
        find_leftover_step=lock_scripts.find_leftover_step(at),
        flush_root=render_flush(at.root),
        list_as_distrusted=render_durable_write(f"ls {at.releases_dir}", at.distrusted_releases_file),
    )
