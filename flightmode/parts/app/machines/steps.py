"""What a step is, and the steps that all subjects use.  Pure.

A step is data, and renders its own shell command from the machine's settings.  So the same steps run over SSH and
through a machine's runner, and a runner takes no command text.  The runner validates the fields by their annotations:
a field that reaches root's shell unquoted must have a pattern.  Class names and fields cross the network between
versions, so keep them.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Annotated, ClassVar, Final

from pydantic import Field

from flightmode.config import Config
from flightmode.model.app.app_paths import ENVIRONMENT, PRODUCTION
from flightmode.model.app.app_report import LAYERS_RESULT, LAYERS_UNIT
from flightmode.model.app.deploy_record import RELEASE_NAME
from flightmode.parts.app.machines import disk_scripts, lock_scripts, unit_scripts
from flightmode.program_files import render_program
from flightmode.provision.desired.desired_state import UNITS
from flightmode.provision.facts.detect_stale_local_passwords import LAST_CHANGE
from flightmode.shell_template import sh

LONG_S: Final = 7 * 86400.0
"""The timeout of a step that limits its own time, or may take any time.  The link notices a dead machine."""
_APP_UNIT: Final = r"flightmode-(app|worker-[a-z0-9_-]+)\.service"

Release = Annotated[str, Field(pattern=f"^{RELEASE_NAME}$")]
Digest = Annotated[str, Field(pattern="^[0-9a-f]{64}$")]
AppUnit = Annotated[str, Field(pattern=f"^{_APP_UNIT}$")]
AppFile = Annotated[str, Field(pattern=f"^({ENVIRONMENT}|{UNITS}/{_APP_UNIT})$")]


@dataclass(frozen=True, slots=True)
class MachineStep:
    """One command for root on one machine.  It may be repeated."""

    within_s: ClassVar[float] = 600.0

    def render(self, config: Config, token: str) -> str:
        """Return the shell command.  `token` identifies the deploy, and is compared with the lock's owner."""
        raise NotImplementedError


@dataclass(frozen=True, slots=True)
class LockedStep(MachineStep):
    """A step that changes the machine.  It runs only for the lock's owner, and never at the same time as another."""

    within_s = LONG_S

    def render(self, config: Config, token: str) -> str:
        return lock_scripts.wrap_in_lock(config.app.instance, token, self.render_change(config))

    def render_change(self, config: Config) -> str:
        """Return the shell command without the locking.  It runs with `set -e`."""
        raise NotImplementedError


@dataclass(frozen=True, slots=True)
class ConcurrentStep(MachineStep):
    """A step that runs only for the lock's owner, but may run beside a `LockedStep`."""

    def render(self, config: Config, token: str) -> str:
        return lock_scripts.require_lock(config.app.instance, token, self.render_change(config))

    def render_change(self, config: Config) -> str:
        """Return the shell command without the check of the lock.  It runs with `set -e`."""
        raise NotImplementedError


@dataclass(frozen=True, slots=True)
class AcquireLock(MachineStep):
    """Take the lock, or print who has it and exit with `lock_scripts.BUSY`."""

    who: Annotated[str, Field(max_length=300)]

    def render(self, config: Config, token: str) -> str:
        return lock_scripts.acquire_lock(config.app.instance, token, self.who)


@dataclass(frozen=True, slots=True)
class RenewLock(MachineStep):
    """Keep the lock for another `lock_scripts.LEASE_S`."""

    def render(self, config: Config, token: str) -> str:
        return lock_scripts.renew_lock(config.app.instance, token)


@dataclass(frozen=True, slots=True)
class ReleaseLock(MachineStep):
    """Give the lock up, unless another deploy has it by now."""

    within_s = 10.0

    def render(self, config: Config, token: str) -> str:
        return lock_scripts.release_lock(config.app.instance, token)


@dataclass(frozen=True, slots=True)
class FindLeftoverStep(MachineStep):
    """Print what an interrupted deploy has left running, if anything."""

    def render(self, config: Config, token: str) -> str:
        return lock_scripts.find_leftover_step(config.app.instance)


@dataclass(frozen=True, slots=True)
class Inspect(MachineStep):
    """Print a line `key value` for each fact that `DeployMachines.read_state` needs."""

    def render(self, config: Config, token: str) -> str:
        instance = config.app.instance
        unit_files = [f"{UNITS}/{unit}" for unit in unit_scripts.list_app_units(config)]
        return render_program(
            __file__,
            "inspect_machine.sh",
            at=instance,
            needed=[instance.run_script, *unit_files] if config.app.command else [],
            inspect_workers=unit_scripts.INSPECT_WORKERS if instance == PRODUCTION else "",
            inspect_layers=unit_scripts.INSPECT_LAYERS if instance == PRODUCTION else "",
        )


@dataclass(frozen=True, slots=True)
class ReadLastPasswordChange(MachineStep):
    """Print the machine's record of the last password change, to detect outdated secrets on the owner's computer."""

    def render(self, config: Config, token: str) -> str:
        return LAST_CHANGE


@dataclass(frozen=True, slots=True)
class FindChangedFiles(MachineStep):
    """Print the paths whose content has another digest."""

    digests: Mapping[AppFile, Digest]

    def render(self, config: Config, token: str) -> str:
        return disk_scripts.compare_digests(self.digests)


@dataclass(frozen=True, slots=True)
class ScanLayers(MachineStep):
    """Print the uptime, and the result of a new scan.  A rollback is urgent, so after 5 s print the last result."""

    def render(self, config: Config, token: str) -> str:
        # The application's user owns the result's directory.
        return f"""timeout 5 systemctl start {LAYERS_UNIT}
cut -d ' ' -f 1 /proc/uptime
dd if={LAYERS_RESULT} iflag=nofollow,nonblock bs=64K count=1 status=none"""


@dataclass(frozen=True, slots=True)
class SaveRecord(LockedStep):
    """Replace the machine's copy of the record.  The field is text, because the signature covers its bytes."""

    text: Annotated[str, Field(pattern="^[ -~]+$")]

    def render_change(self, config: Config) -> str:
        instance = config.app.instance
        write = disk_scripts.write_atomically(instance, instance.deploy_record_file, self.text)
        return f"mkdir -p {instance.root}\n{write}"


@dataclass(frozen=True, slots=True)
class HashArchives(MachineStep):
    """Print a line `digest  release` for each archive."""

    within_s = LONG_S

    def render(self, config: Config, token: str) -> str:
        return f"cd {config.app.instance.archives_dir} && sha256sum -- *"


@dataclass(frozen=True, slots=True)
class SendArchive(MachineStep):
    """Print a release's archive in Base64."""

    within_s = LONG_S
    release: Release

    def render(self, config: Config, token: str) -> str:
        return f"base64 {config.app.instance.archives_dir}/{self.release}"


@dataclass(frozen=True, slots=True)
class ReceiveArchive(MachineStep):
    """Store standard input as the archive, if it has this digest.  Not locked, so a hung upload blocks no step."""

    within_s = 3600.0
    release: Release
    digest: Digest

    def render(self, config: Config, token: str) -> str:
        instance = config.app.instance
        return disk_scripts.receive_file(instance, instance.archives_dir, self.release, self.digest)


@dataclass(frozen=True, slots=True)
class ForgetBuild(LockedStep):
    """Make a release count as not built."""

    release: Release

    def render_change(self, config: Config) -> str:
        return sh(t"rm -f {config.app.instance.built_markers_dir}/{self.release}")


@dataclass(frozen=True, slots=True)
class FreeDiskSpace(LockedStep):
    """Prune the releases, and fail unless one with an archive of this size fits on the disk."""

    keep: tuple[Release, ...]
    archive_bytes: int

    def render_change(self, config: Config) -> str:
        return disk_scripts.free_disk_space(config.app.instance, self.keep, self.archive_bytes)


@dataclass(frozen=True, slots=True)
class PruneReleases(LockedStep):
    """Delete the releases that are neither in `keep` nor in use."""

    keep: tuple[Release, ...]

    def render_change(self, config: Config) -> str:
        return disk_scripts.prune_releases(config.app.instance, self.keep)


@dataclass(frozen=True, slots=True)
class CheckHealth(LockedStep):
    """Wait until the application is healthy.  `unit_scripts.check_health` explains the fields."""

    wait_s: float
    is_steady: bool
    units: tuple[AppUnit, ...] | None = None
    checks_assets: bool = False
    resumes_wait: bool = False
    defers_wait: bool = False

    def render_change(self, config: Config) -> str:
        return unit_scripts.check_health(
            config,
            within_s=self.wait_s,
            is_steady=self.is_steady,
            units=self.units,
            checks_assets=self.checks_assets,
            resumes_wait=self.resumes_wait,
            defers_wait=self.defers_wait,
        )


@dataclass(frozen=True, slots=True)
class RunScript(LockedStep):
    """Run any script, for the staging site.  A runner refuses this step, so it works only over SSH."""

    script: str

    def render_change(self, config: Config) -> str:
        return self.script
