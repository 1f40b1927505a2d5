"""Runs the release check on changed settings, before any machine gets them.

One machine loads its running release with the new settings.  After a definite finding, it loads the release with the
installed settings too.  As in a deploy, `has_new_fault` decides which findings stop the change.  But unlike in a
deploy, none does if the installed settings can't be checked, because the new ones may be their repair.
"""

import asyncio
import base64
import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from os.path import basename
from typing import Final

from flightmode.config import Config
from flightmode.config.derived.derive_entry_site import candidate_app_machines
from flightmode.errors import ReleaseMisconfigured
from flightmode.model.app.app_paths import ENVIRONMENT, WEB_UNIT
from flightmode.model.app.image_release import ImageRelease
from flightmode.model.app.uploads import VARIABLES
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.parts.app.deploy.provision.settings_scripts import BEFORE, INSTALLED
from flightmode.parts.app.machines import steps
from flightmode.parts.app.machines.deploy_machines import DeployMachines, connect_machines
from flightmode.parts.app.machines.links import connect_by_ssh, run_on_each
from flightmode.parts.app.machines.provision.environment import parse_environment_file
from flightmode.parts.app.machines.provision.units import parse_unit_command
from flightmode.parts.app.release.check.check_release import (
    build_probe_request,
    describe_setup,
    fetch_image,
    probe_release,
    resolve_image_command,
)
from flightmode.parts.app.release.check.probe.facts import ReleaseFacts, ReleaseProbeRequest
from flightmode.parts.app.release.check.rules.finding import ReleaseFinding, has_new_fault, list_definite_faults
from flightmode.parts.app.release.check.steps import pack_probe, run_probe
from flightmode.parts.app.uploads.findings import check_bucket, require_fit_bucket
from flightmode.provision.desired.desired_state import UNITS, DesiredHost
from flightmode.remote.port import RemoteCommandResult
from flightmode.shell_template import sh

UNFINISHED: Final = "unfinished"
"""An extra key in the result of `read_app_files` after an interrupted change."""


@dataclass(frozen=True, slots=True)
class _AppSettings:
    """The parts of a machine's environment and units that the check uses."""

    environment: bytes
    command: str
    workers: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class _ReadSettings(steps.MachineStep):
    """Print each file's name and its content in Base64.  After an interrupted change, print the saved files."""

    def render(self, config: Config, token: str) -> str:
        return f"""set -e
if [ -d {BEFORE} ]; then echo {UNFINISHED}; set -- {BEFORE}/*; else cd {UNITS}; set -- {ENVIRONMENT} $({INSTALLED}); fi
for file; do content=$(base64 -w 0 "$file"); echo "${{file##*/}} $content"; done"""


@dataclass(frozen=True, slots=True)
class _ProbeSettings(steps.LockedStep):
    """Probe a release with the variables on standard input.  Only root can read them, and they stay in memory."""

    release: str
    request: ReleaseProbeRequest

    def render_change(self, config: Config) -> str:
        file = f"{config.app.instance.deploy_dir}/environment"
        return f"""trap 'rm -f {file}' EXIT
(umask 077; cat > {file})
{run_probe(config, self.release, pack_probe(), self.request, environment_file=file)}"""


async def check_new_settings(
    cluster_dir: ClusterDir, hosts: Sequence[DesiredHost], *, report: Report, lost: Collection[str] = ()
) -> None:
    """Raise ReleaseMisconfigured if these hosts' settings would give the running release a new definite finding.

    Like the restart that follows, it also raises DeployBusy and DeployUnfinished.  For a new bucket or key of
    [uploads], it raises UploadsBucketUnfit.
    """
    if not hosts:
        return
    optional_machines = candidate_app_machines(cluster_dir.config)
    wanted = {
        host.name: _parse_settings({basename(file.path): file.content for file in host.app_files}) for host in hosts
    }
    async with connect_machines(cluster_dir, connect_by_ssh, report, optional=optional_machines, lost=lost) as machines:
        installed = await run_on_each(wanted.keys() & machines.links, lambda name: _read_settings(machines, name))
        changed = {name: old for name, old in installed.items() if old and _is_edited(old, wanted[name])}
        if not changed:
            return
        if any(_read_upload_values(old) != _read_upload_values(wanted[name]) for name, old in changed.items()):
            await _check_new_bucket(cluster_dir, report)
        async with machines.hold_lock():
            serving = [name for name in sorted(changed) if machines.seen[name].current]
            if not serving:
                return
            name = max(serving, key=lambda name: machines.seen[name].current == machines.record.good)
            findings = await _find_new_faults(machines, name, changed[name], wanted[name])
    if findings:
        items = "\n".join(finding.format_as_item() for finding in findings)
        raise ReleaseMisconfigured(
            f"with the new settings, the application would be broken or unsafe:\n{items}\n"
            "It keeps its previous settings. Correct [app] or its secrets file, and repeat the command. "
            "If the code must change, deploy that first.\n"
            "To apply the settings as they are, run: "
            f"{sh(t'flightmode provision --despite-findings --config {cluster_dir.path.absolute()}')}"
        )


def _read_upload_values(settings: _AppSettings) -> list[str | None]:
    variables = parse_environment_file(settings.environment)
    return [variables.get(name) for name in VARIABLES]


async def _check_new_bucket(cluster_dir: ClusterDir, report: Report) -> None:
    """Not only `provision` installs a new key: so do `config apply` and the commands that change a password."""
    findings = await asyncio.to_thread(check_bucket, cluster_dir.config, cluster_dir.home)
    command = sh(t"flightmode provision --despite-findings --config {cluster_dir.path.absolute()}")
    ending = f"The application keeps its previous settings. To apply the new ones anyway, run: {command}"
    require_fit_bucket(findings, report, may_stop=True, ending=ending)


async def _read_settings(machines: DeployMachines, name: str) -> _AppSettings | None:
    """Return the installed settings.  None if a file is missing: installing it again needs no check."""
    files = await read_app_files(machines, name)
    return _parse_settings(files) if {basename(ENVIRONMENT), WEB_UNIT} <= files.keys() else None


async def read_app_files(machines: DeployMachines, name: str) -> dict[str, bytes]:
    """Return the environment and the units by name, as they were before any interrupted change."""
    result = await machines.run_step(name, _ReadSettings())
    lines = (line.partition(" ") for line in result.out.splitlines())
    return {file: base64.b64decode(content) for file, _, content in lines} if result.status == 0 else {}


async def find_environment_faults(
    machines: DeployMachines, name: str, files: Mapping[str, bytes], environment: bytes
) -> list[ReleaseFinding]:
    """Return the findings that forbid a new environment on a locked machine.  `files` is from `read_app_files`."""
    old = _parse_settings(files)
    return await _find_new_faults(machines, name, old, replace(old, environment=environment))


def _parse_settings(files: Mapping[str, bytes]) -> _AppSettings:
    units = sorted(name for name in files if name.endswith(".service"))
    commands = {unit: parse_unit_command(files[unit].decode(errors="replace")) for unit in units}
    command = commands.pop(WEB_UNIT)
    return _AppSettings(files[basename(ENVIRONMENT)], command, tuple(commands.values()))


def _is_edited(old: _AppSettings, new: _AppSettings) -> bool:
    """Whether anything has changed other than the passwords that Flightmode generates."""
    return _remove_own_passwords(old) != _remove_own_passwords(new)


def _remove_own_passwords(settings: _AppSettings) -> _AppSettings:
    """Remove those passwords from all variables, because placeholders may have copied them."""
    environment = settings.environment
    for password in re.findall(rb'(?m)^(?:DATABASE|CACHE)_URL="\w+://[^:@\n]*:([^@\n]+)@', environment):
        environment = environment.replace(password, b"")
    return replace(settings, environment=environment)


async def _find_new_faults(
    machines: DeployMachines, name: str, old: _AppSettings, new: _AppSettings
) -> list[ReleaseFinding]:
    """Return the findings that stop the change, and warn of the others."""
    release = machines.seen[name].current
    image = await fetch_image(machines, name, release)
    machines.report(f"{name}: checking {release} with the new settings")
    new_facts, findings = await _probe_settings(machines, name, image, new)
    stopping = []
    if list_definite_faults(findings):
        machines.report(f"{name}: comparing with the previous settings")
        old_facts, old_findings = await _probe_settings(machines, name, image, old)
        if _can_compare(old_facts, new_facts):
            old_faults = list_definite_faults(old_findings)
            stopping = [finding for finding in findings if has_new_fault(finding, old_faults)]
        else:
            machines.report(Caution("The previous settings could not be checked, so no finding stops the new ones."))
    for finding in findings:
        if finding not in stopping:
            machines.report(Caution(f"warning: {finding}"))
    return stopping


async def _probe_settings(
    machines: DeployMachines, name: str, image: ImageRelease | None, settings: _AppSettings
) -> tuple[ReleaseFacts, list[ReleaseFinding]]:
    release = machines.seen[name].current
    setup = replace(describe_setup(machines.config), command=settings.command, workers=settings.workers)
    setup = resolve_image_command(setup, image)
    request = build_probe_request(machines, release, setup, is_alone=True)

    async def probe(name: str, request: ReleaseProbeRequest) -> RemoteCommandResult:
        return await machines.run_step(name, _ProbeSettings(release, request), settings.environment)

    (facts,), findings = await probe_release(machines, [name], request, setup, probe)
    return facts, findings


def _can_compare(old: ReleaseFacts, new: ReleaseFacts) -> bool:
    """Whether the probe has learned as much about the old settings as about the new ones."""
    has_loaded = bool(old.server) and old.load_error in ("", new.load_error)
    return has_loaded and old.is_exact and {*old.failed_questions} <= {*new.failed_questions}
