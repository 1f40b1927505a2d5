"""Everything that a deploy can ask of a machine.  Pure.

A step is data, and renders its own shell command from the machine's settings.  So the same steps run over SSH and
through a machine's runner, and a runner takes no command text.  The annotations are what a runner checks: a field
that reaches root's shell unquoted has a pattern.  The user's commands run only in the application's sandbox.
"""

import hashlib
import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Annotated, ClassVar, Final, Literal

from pydantic import Field

from flightmode.config import Config
from flightmode.model.app.app_paths import ENVIRONMENT, PRODUCTION, PROJECT_LINK
from flightmode.model.app.deploy_record import RELEASE_NAME
from flightmode.model.web import entry_controller_settings
from flightmode.parts.app.operations import deploy_scripts, image_scripts, install_scripts, lock_scripts
from flightmode.parts.app.project.build_plan import BuildPlan
from flightmode.parts.app.provision import worker_commands
from flightmode.parts.app.release_probe.facts import ReleaseProbeRequest
from flightmode.provision.desired.desired_state import UNITS
from flightmode.provision.facts.detect_stale_local_passwords import LAST_CHANGE
from flightmode.shell_template import sh

LONG_S: Final = 7 * 86400.0
"""The limit of a step that has its own, or may take any time.  The link notices a dead machine."""
_APP_UNIT: Final = r"flightmode-(app|worker-[a-z0-9_-]+)\.service"

Release = Annotated[str, Field(pattern=f"^{RELEASE_NAME}$")]
Digest = Annotated[str, Field(pattern="^[0-9a-f]{64}$")]
AppUnit = Annotated[str, Field(pattern=f"^{_APP_UNIT}$")]
AppFile = Annotated[str, Field(pattern=f"^({ENVIRONMENT}|{UNITS}/{_APP_UNIT})$")]


@dataclass(frozen=True, slots=True)
class MachineStep:
    """One command.  It may be repeated.  `token` stands for the run that holds the machine's lock."""

    within_s: ClassVar[float] = 600.0

    def render(self, config: Config, token: str) -> str:
        raise NotImplementedError


@dataclass(frozen=True, slots=True)
class LockedStep(MachineStep):
    """A step that changes the machine.  It runs only for the lock's owner, and never beside another."""

    within_s = LONG_S

    def render(self, config: Config, token: str) -> str:
        return lock_scripts.wrap_in_lock(config.app.instance, token, self.render_change(config))

    def render_change(self, config: Config) -> str:
        raise NotImplementedError


# The lock


@dataclass(frozen=True, slots=True)
class AcquireLock(MachineStep):
    who: Annotated[str, Field(max_length=300)]

    def render(self, config: Config, token: str) -> str:
        return lock_scripts.acquire_lock(config.app.instance, token, self.who)


@dataclass(frozen=True, slots=True)
class RenewLock(MachineStep):
    def render(self, config: Config, token: str) -> str:
        return lock_scripts.renew_lock(config.app.instance, token)


@dataclass(frozen=True, slots=True)
class ReleaseLock(MachineStep):
    within_s = 10.0

    def render(self, config: Config, token: str) -> str:
        return lock_scripts.release_lock(config.app.instance, token)


@dataclass(frozen=True, slots=True)
class FindLeftoverStep(MachineStep):
    def render(self, config: Config, token: str) -> str:
        return lock_scripts.find_leftover_step(config.app.instance)


# What a machine has


@dataclass(frozen=True, slots=True)
class Inspect(MachineStep):
    def render(self, config: Config, token: str) -> str:
        return deploy_scripts.inspect_machine(config)


@dataclass(frozen=True, slots=True)
class ReadLastPasswordChange(MachineStep):
    def render(self, config: Config, token: str) -> str:
        return LAST_CHANGE


@dataclass(frozen=True, slots=True)
class FindChangedFiles(MachineStep):
    """Print the paths whose content has another digest."""

    digests: Mapping[AppFile, Digest]

    def render(self, config: Config, token: str) -> str:
        return deploy_scripts.compare_digests(self.digests)


@dataclass(frozen=True, slots=True)
class SaveRecord(LockedStep):
    """Replace the machine's copy of the record.  It comes as text, because it is signed."""

    text: Annotated[str, Field(pattern="^[ -~]+$")]

    def render_change(self, config: Config) -> str:
        return deploy_scripts.save_record(config.app.instance, self.text)


# Archives


@dataclass(frozen=True, slots=True)
class HashArchives(MachineStep):
    within_s = LONG_S

    def render(self, config: Config, token: str) -> str:
        return deploy_scripts.hash_archives(config.app.instance)


@dataclass(frozen=True, slots=True)
class SendArchive(MachineStep):
    """Print a release's archive in Base64."""

    within_s = LONG_S
    release: Release

    def render(self, config: Config, token: str) -> str:
        return f"base64 {config.app.instance.archives_dir}/{self.release}"


@dataclass(frozen=True, slots=True)
class ReceiveArchive(MachineStep):
    """Store the step's input, if it has this digest.  An upload that hangs must not hold the lock."""

    within_s = 3600.0
    release: Release
    digest: Digest

    def render(self, config: Config, token: str) -> str:
        at = config.app.instance
        return deploy_scripts.receive_file(at, at.archives_dir, self.release, self.digest)


@dataclass(frozen=True, slots=True)
class ForgetBuild(LockedStep):
    """Make a release count as not built."""

    release: Release

    def render_change(self, config: Config) -> str:
        return sh(t"rm -f {config.app.instance.built_markers_dir}/{self.release}")


@dataclass(frozen=True, slots=True)
class FreeDiskSpace(LockedStep):
    keep: tuple[Release, ...]
    archive_bytes: int

    def render_change(self, config: Config) -> str:
        return deploy_scripts.free_disk_space(config.app.instance, self.keep, self.archive_bytes)


@dataclass(frozen=True, slots=True)
class PruneReleases(LockedStep):
    keep: tuple[Release, ...]

    def render_change(self, config: Config) -> str:
        return deploy_scripts.prune_releases(config.app.instance, self.keep)


# The build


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
        return deploy_scripts.build_release(config, self.release, self.plan)


@dataclass(frozen=True, slots=True)
class SurveyWheels(LockedStep):
    release: Release
    plan: BuildPlan

    def render_change(self, config: Config) -> str:
        return deploy_scripts.survey_wheels(config, self.release, self.plan)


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


@dataclass(frozen=True, slots=True)
class ProbeRelease(LockedStep):
    release: Release
    request: ReleaseProbeRequest

    def render_change(self, config: Config) -> str:
        return deploy_scripts.run_probe(config, self.release, deploy_scripts.pack_probe(), self.request)


@dataclass(frozen=True, slots=True)
class Migrate(LockedStep):
    release: Release
    attempt: Annotated[str, Field(pattern=rf"^{RELEASE_NAME}\.[0-9]+$")]

    def render_change(self, config: Config) -> str:
        return deploy_scripts.run_migration(config, self.release, self.attempt)


# An image


@dataclass(frozen=True, slots=True)
class MakeDirectories(LockedStep):
    def render_change(self, config: Config) -> str:
        return image_scripts.make_directories(config.app.instance)


@dataclass(frozen=True, slots=True)
class PrepareImage(LockedStep):
    release: Release

    def render_change(self, config: Config) -> str:
        return image_scripts.prepare_image(config.app.instance, self.release)


@dataclass(frozen=True, slots=True)
class ListChunks(MachineStep):
    def render(self, config: Config, token: str) -> str:
        return image_scripts.list_chunks(config.app.instance)


@dataclass(frozen=True, slots=True)
class SendChunk(MachineStep):
    """Print a chunk in Base64."""

    within_s = 3600.0
    digest: Digest

    def render(self, config: Config, token: str) -> str:
        return f"base64 {config.app.instance.chunks_dir}/{self.digest}"


@dataclass(frozen=True, slots=True)
class ReceiveChunk(MachineStep):
    """Store the step's input, if it has this digest."""

    within_s = 3600.0
    digest: Digest

    def render(self, config: Config, token: str) -> str:
        at = config.app.instance
        return deploy_scripts.receive_file(at, at.chunks_dir, self.digest, self.digest)


@dataclass(frozen=True, slots=True)
class UnpackImage(LockedStep):
    release: Release

    def render_change(self, config: Config) -> str:
        return image_scripts.unpack_release(config, self.release)


# Static files


def digest_static_setting(config: Config) -> str:
    """Return what tells the catalogs of two values of [app.static] apart."""
    return hashlib.sha256(json.dumps(sorted(config.app.static.items())).encode()).hexdigest()[:16]


@dataclass(frozen=True, slots=True)
class RequireStaticSetting(MachineStep):
    def render(self, config: Config, token: str) -> str:
        return deploy_scripts.check_static_setting(config.app.instance.root, digest_static_setting(config))


@dataclass(frozen=True, slots=True)
class CollectStaticFiles(MachineStep):
    within_s = LONG_S
    built: tuple[Release, ...]
    needed: tuple[Release, ...]
    target: Release

    def render(self, config: Config, token: str) -> str:
        asked = {
            "folders": config.app.static,
            "setting": digest_static_setting(config),
            "project_link": PROJECT_LINK,
            "built": self.built,
            "needed": self.needed,
            "target": self.target,
        }
        return deploy_scripts.call_static_store(config.app.instance.root, "collect", json.dumps(asked))


@dataclass(frozen=True, slots=True)
class TransferStaticFiles(MachineStep):
    """It only reads or adds objects, so it holds up no later deploy."""

    within_s = LONG_S
    action: Literal["pack", "unpack", "add"]

    def render(self, config: Config, token: str) -> str:
        return deploy_scripts.call_static_store(config.app.instance.root, self.action)


@dataclass(frozen=True, slots=True)
class InstallStaticCatalog(LockedStep):
    digest: Digest

    def render_change(self, config: Config) -> str:
        return deploy_scripts.call_static_store(config.app.instance.root, "install", self.digest)


@dataclass(frozen=True, slots=True)
class ReadEntrySettings(MachineStep):
    def render(self, config: Config, token: str) -> str:
        return f"cat {entry_controller_settings.DIRECTORY}/{entry_controller_settings.SETTINGS}"


# The running application


@dataclass(frozen=True, slots=True)
class CheckHealth(LockedStep):
    """`units` are checked instead of all those of [app]."""

    wait_s: float
    is_steady: bool
    units: tuple[AppUnit, ...] | None = None
    checks_assets: bool = False

    def render_change(self, config: Config) -> str:
        return deploy_scripts.check_health(
            config, within_s=self.wait_s, is_steady=self.is_steady, units=self.units, checks_assets=self.checks_assets
        )


@dataclass(frozen=True, slots=True)
class PauseWorkers(LockedStep):
    def render_change(self, config: Config) -> str:
        return worker_commands.PAUSE_WORKERS


@dataclass(frozen=True, slots=True)
class ResumeWorkers(LockedStep):
    def render_change(self, config: Config) -> str:
        return worker_commands.RESUME_WORKERS


@dataclass(frozen=True, slots=True)
class Switch(LockedStep):
    release: Release
    keeps_paused: bool = False
    """Whether paused workers stay so."""

    def render_change(self, config: Config) -> str:
        return deploy_scripts.switch_release(config, self.release, keeps_paused=self.keeps_paused)


@dataclass(frozen=True, slots=True)
class StopApplication(LockedStep):
    def render_change(self, config: Config) -> str:
        return deploy_scripts.stop_app(config)


@dataclass(frozen=True, slots=True)
class RestartUnit(LockedStep):
    unit: AppUnit

    def render_change(self, config: Config) -> str:
        if self.unit != PRODUCTION.web_unit:
            return worker_commands.restart_worker(self.unit)
        return sh(t"systemctl reset-failed {self.unit} 2>/dev/null || :\nsystemctl restart {self.unit}")


RUNNER_STEPS: Final[Mapping[str, type[MachineStep]]] = {
    step.__name__: step
    for step in (
        *(AcquireLock, RenewLock, ReleaseLock, FindLeftoverStep),
        *(Inspect, ReadLastPasswordChange, FindChangedFiles, SaveRecord),
        *(HashArchives, SendArchive, ReceiveArchive, ForgetBuild, FreeDiskSpace, PruneReleases),
        *(ListPythons, Build, SurveyWheels, ReadWheelSurvey, RequireBuildTools, InstallBuildTools),
        *(MakeDirectories, PrepareImage, ListChunks, SendChunk, ReceiveChunk, UnpackImage),
        *(ProbeRelease, Migrate),
        *(RequireStaticSetting, CollectStaticFiles, TransferStaticFiles, InstallStaticCatalog, ReadEntrySettings),
        *(CheckHealth, PauseWorkers, ResumeWorkers, Switch, StopApplication, RestartUnit),
    )
}
"""All that a runner does.  The names cross the network, between neighbouring versions too, so keep them."""


@dataclass(frozen=True, slots=True)
class RunScript(LockedStep):
    """Any script.  Only SSH carries it, for the staging site."""

    script: str

    def render_change(self, config: Config) -> str:
        return self.script
