"""The steps that build a release from source on one machine.  Each may be repeated.  Pure."""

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
from flightmode.shell_template import sh


@dataclass(frozen=True, slots=True)
class ListPythons(MachineStep):
    """Print the Python of this release, of production's, of the running one, and of Debian."""

    release: Release

    def render(self, config: Config, token: str) -> str:
        at = config.app.instance
        places = f"{at.releases_dir}/{self.release}", PRODUCTION.current_link, at.current_link
        return install_scripts.list_pythons(dict(zip(PYTHON_PLACES, places, strict=True)))


PYTHON_PLACES: Final = ("release", "live", "own")


@dataclass(frozen=True, slots=True)
class Build(LockedStep):
    release: Release
    plan: BuildPlan | None = None

    def render_change(self, config: Config) -> str:
        return build_release(config, self.release, self.plan)


@dataclass(frozen=True, slots=True)
class SurveyWheels(LockedStep):
    release: Release
    plan: BuildPlan

    def render_change(self, config: Config) -> str:
        return survey_wheels(config, self.release, self.plan)


@dataclass(frozen=True, slots=True)
class ReadWheelSurvey(MachineStep):
    def render(self, config: Config, token: str) -> str:
        return f"tail -n 1 {config.app.instance.check_log_file}"


@dataclass(frozen=True, slots=True)
class RequireBuildTools(LockedStep):
    def render_change(self, config: Config) -> str:
        return install_scripts.HAS_BUILD_TOOLS


@dataclass(frozen=True, slots=True)
class InstallBuildTools(LockedStep):
    def render_change(self, config: Config) -> str:
        return install_scripts.INSTALL_BUILD_TOOLS


def build_release(config: Config, release: str, plan: BuildPlan | None = None) -> str:
    """Unpack and build a release as the application's user, and then make it read-only."""
    at = config.app.instance
    home = f"{at.releases_dir}/{release}"
    lines = [f"ReadWritePaths={home} {at.cache_dir}", *BUILD_LIMITS]
    script = _render_build(config, release, plan)
    # If the application's own code has failed, the probe can say what it lacks.  The next deploy prunes the folder.
    clean_up = sh(t'if [ "$free" -lt {SPARE_MB} ] || ! grep -q ^Traceback {at.log_file}; then rm -rf {home}; fi')
    return render_program(
        __file__,
        "build_release.sh",
        install_tools=install_tools(at, plan, config.app.python_mirror),
        at=at,
        release=release,
        home=home,
        open_cache=render_open_cache(at.cache_dir),
        build_in_sandbox=run_in_sandbox(config, at.build_unit, release, script, lines, clean_up),
        flush_home=render_flush(sh(t"{home}")),
        close_cache=render_close_cache(at.cache_dir),
        mark_as_built=render_durable_write(
            f"cat {at.last_python_file}", sh(t"{at.built_markers_dir}/{release}"), f"{at.root}/draft"
        ),
    )


def survey_wheels(config: Config, release: str, plan: BuildPlan) -> str:
    """Ask uv which Pythons fit the release's packages.

    The answer is the last line of the check's log, because the user still needs the log of a failed build.
    """
    at = config.app.instance
    script = ask_for_wheels(at.root, plan, f"{at.archives_dir}/{release}")
    return f"""{install_uv_and_git(at, plan)}
{render_open_cache(at.cache_dir)}
install -d -m 750 -o {at.user} -g {at.user} {at.cache_dir}
{run_in_sandbox(config, at.check_unit, ".", script, [f"ReadWritePaths={at.cache_dir}", *BUILD_LIMITS], ":")}"""


def _render_build(config: Config, release: str, plan: BuildPlan | None) -> str:
    at = config.app.instance
    return render_program(
        __file__,
        "build_in_sandbox.sh",
        at=at,
        release=release,
        install_packages=install_packages(at.root, plan),
        compile_packages=compile_modules("$earlier", ".venv"),
        project=f"./{plan.directory if plan else ''}",
        build_command=wrap_command(config.app.build),
        compile_project=compile_modules("$earlier", "."),
    )


def distrust_builds(at: AppInstance) -> str:
    """Let no later build use anything that an earlier one has made.  It fails while a step runs."""
    return render_program(
        __file__,
        "distrust_builds.sh",
        at=at,
        find_leftover_step=lock_scripts.find_leftover_step(at),
        flush_root=render_flush(at.root),
        list_as_distrusted=render_durable_write(f"ls {at.releases_dir}", at.distrusted_releases_file),
    )
