"""Everything that a deploy can ask of a machine.  Pure.

A step is data, and renders its own shell command from the machine's settings.  So the same steps run over SSH and
through a machine's runner, and a runner takes no command text.  The annotations are what a runner checks: a field
that reaches root's shell unquoted has a pattern.  The user's commands run only in the application's sandbox.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Annotated, ClassVar, Final

from pydantic import Field

from flightmode.config import Config
from flightmode.model.app.app_paths import ENVIRONMENT
from flightmode.model.app.deploy_record import RELEASE_NAME
from flightmode.parts.app.machines import disk_scripts, lock_scripts
from flightmode.parts.app.machines.unit_scripts import check_health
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
        return disk_scripts.inspect_machine(config)


@dataclass(frozen=True, slots=True)
class ReadLastPasswordChange(MachineStep):
    def render(self, config: Config, token: str) -> str:
        return LAST_CHANGE


@dataclass(frozen=True, slots=True)
class FindChangedFiles(MachineStep):
    """Print the paths whose content has another digest."""

    digests: Mapping[AppFile, Digest]

    def render(self, config: Config, token: str) -> str:
        return disk_scripts.compare_digests(self.digests)


@dataclass(frozen=True, slots=True)
class SaveRecord(LockedStep):
    """Replace the machine's copy of the record.  It comes as text, because it is signed."""

    text: Annotated[str, Field(pattern="^[ -~]+$")]

    def render_change(self, config: Config) -> str:
        return disk_scripts.save_record(config.app.instance, self.text)


# Archives


@dataclass(frozen=True, slots=True)
class HashArchives(MachineStep):
    within_s = LONG_S

    def render(self, config: Config, token: str) -> str:
        return disk_scripts.hash_archives(config.app.instance)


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
        return disk_scripts.receive_file(at, at.archives_dir, self.release, self.digest)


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
        return disk_scripts.free_disk_space(config.app.instance, self.keep, self.archive_bytes)


@dataclass(frozen=True, slots=True)
class PruneReleases(LockedStep):
    keep: tuple[Release, ...]

    def render_change(self, config: Config) -> str:
        return disk_scripts.prune_releases(config.app.instance, self.keep)


# The build


# An image


# Static files


# The running application


@dataclass(frozen=True, slots=True)
class CheckHealth(LockedStep):
    """`units` are checked instead of all those of [app]."""

    wait_s: float
    is_steady: bool
    units: tuple[AppUnit, ...] | None = None
    checks_assets: bool = False

    def render_change(self, config: Config) -> str:
        return check_health(
            config, within_s=self.wait_s, is_steady=self.is_steady, units=self.units, checks_assets=self.checks_assets
        )


@dataclass(frozen=True, slots=True)
class RunScript(LockedStep):
    """Any script.  Only SSH carries it, for the staging site."""

    script: str

    def render_change(self, config: Config) -> str:
        return self.script
