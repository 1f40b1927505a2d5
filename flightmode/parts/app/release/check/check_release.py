"""Asks the machines about a built release, and about the running one that it is compared with."""

import json
import re
import secrets
import shlex
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from pydantic import TypeAdapter

from flightmode.config import Config
from flightmode.config.derived.cache_eviction import choose_eviction
from flightmode.config.derived.derive_entry_site import health_check_path, normalize_domain
from flightmode.errors import ProjectUnfit
from flightmode.model.app.app_paths import STAGING
from flightmode.model.app.image_release import IMAGE_COMMAND, ImageRelease
from flightmode.parts.app.machines import steps
from flightmode.parts.app.machines.deploy_machines import DeployMachines
from flightmode.parts.app.machines.health_check import UNSERVED
from flightmode.parts.app.machines.links import run_on_each
from flightmode.parts.app.machines.run_image import NO_PYTHON
from flightmode.parts.app.machines.state import find_running_release
from flightmode.parts.app.release.archive import read_image
from flightmode.parts.app.release.check.probe.facts import ANSWER_BYTES, MARK, ReleaseFacts, ReleaseProbeRequest
from flightmode.parts.app.release.check.rules.finding import ReleaseFinding, ReleaseSetup, list_definite_faults
from flightmode.parts.app.release.check.rules.release_findings import (
    judge_page_assets,
    judge_release,
    judge_removed_tasks,
)
from flightmode.parts.app.release.check.rules.volume_findings import judge_volumes
from flightmode.parts.app.release.check.steps import ProbeRelease

_LONGEST_TEXT: Final = 500
_SHORTEST_LOAD_S: Final = 30.0
_LACKS_PYTHON: Final = re.compile(f"{NO_PYTHON}|failed to exec pid1")
"""The second is what podman's init says in an image without a shell."""
_FACTS = TypeAdapter(ReleaseFacts)


async def check_release(
    machines: DeployMachines, names: Sequence[str], release: str, image: ImageRelease | None = None
) -> list[ReleaseFinding]:
    """Run the probe on the machines at the same time.  A probe that fails gives a finding, and no error."""
    setup = resolve_image_command(describe_setup(machines.config), image)
    setup = replace(setup, replaces_release=machines.record.good not in ("", release))
    image_findings = [] if image is None else list(judge_volumes(image, setup.disposable_volumes))
    request = build_probe_request(machines, release, setup, is_alone=len(names) == 1)
    answers = await run_on_each(names, lambda name: machines.run_step(name, ProbeRelease(release, request)))
    if image is not None and all(_LACKS_PYTHON.search(result.out) for result in answers.values()):
        return [
            *image_findings,
            ReleaseFinding("Could not ask about the application's settings: the image has no Python."),
        ]
    facts = [parse_facts(name, result.out) for name, result in answers.items()]
    task_findings = await _compare_tasks(machines, release, request, facts) if setup.workers else []
    return [*image_findings, *judge_release(facts, setup), *task_findings]


async def read_running_faults(machines: DeployMachines, new_findings: Sequence[ReleaseFinding]) -> frozenset[str]:
    """Return the definite faults of the running release.  If it gives no answer, it counts as free of faults.

    It must run before the migration, which may break the running release.  That release is loaded only if the new
    one has a definite finding.  Its page is always read, because it is gone when the new page can be read.
    """
    release = find_running_release(machines.record, machines.present)
    holders = [machine.name for machine in machines.present if release in machine.built]
    findings = []
    if holders and list_definite_faults(new_findings):
        machines.report(f"comparing with the settings of {release}")
        image = await fetch_image(machines, max(holders, key=machines.is_node), release)
        findings += await check_release(machines, holders, release, image)
    serving = [name for name in holders if machines.seen[name].current == release]
    read_page = steps.CheckHealth(0.0, is_steady=False, units=(), checks_assets=True)
    for result in (await run_on_each(serving, lambda name: machines.run_step(name, read_page))).values():
        if finding := parse_asset_finding(machines.config, result.out):
            findings.append(finding)
    return list_definite_faults(findings)


def parse_asset_finding(config: Config, output: str) -> ReleaseFinding | None:
    """Return the finding for the page's files that a health check has found unserved."""
    unserved = [line.removeprefix(UNSERVED) for line in output.splitlines() if line.startswith(UNSERVED)]
    return judge_page_assets(health_check_path(config), unserved) if unserved else None


async def fetch_image(machines: DeployMachines, name: str, release: str) -> ImageRelease | None:
    """Return the image that the release's archive describes.  A damaged archive must not stop its replacement."""
    archive = await machines.download_file(name, steps.SendArchive(release))
    try:
        return None if archive is None else read_image(archive)
    except ProjectUnfit:
        return None


def describe_setup(config: Config) -> ReleaseSetup:
    """Return the settings of flightmode.toml that the rules need."""
    app = config.app
    return ReleaseSetup(
        domains=[normalize_domain(domain) for domain in config.entry.domains],
        home=app.instance.home,
        secrets_file=str(app.secrets_file or "app.secrets_file"),
        command=app.command,
        workers=None if app.instance == STAGING else list(app.workers.values()),
        jobs=[job.command for job in config.jobs.values()],
        environment=app.environment,
        has_cache=config.cache.memory_mb is not None,
        cache_evicts=config.cache.memory_mb is not None and choose_eviction(config) != "noeviction",
        has_bucket=bool(config.uploads.bucket),
        disposable_volumes=() if app.image is None else app.image.disposable_volumes,
    )


def resolve_image_command(setup: ReleaseSetup, image: ImageRelease | None) -> ReleaseSetup:
    """Put the image's own command in the place of its placeholder, and note its ENTRYPOINT."""
    if image is None:
        return setup
    setup = replace(setup, has_entrypoint=any(image.entrypoint))
    if setup.command != IMAGE_COMMAND:
        return setup
    return replace(setup, command=image.cmd[-1] if image.cmd[1:2] == ("-c",) else shlex.join(image.cmd))


def build_probe_request(
    machines: DeployMachines, release: str, setup: ReleaseSetup, *, is_alone: bool
) -> ReleaseProbeRequest:
    """Return a request with a new salt."""
    return ReleaseProbeRequest(
        command=setup.command,
        domains=list(setup.domains),
        archive=f"{machines.instance.archives_dir}/{release}",
        salt=secrets.token_hex(32),
        is_alone=is_alone,
        load_s=max(machines.config.app.start_s, _SHORTEST_LOAD_S),
    )


def parse_facts(machine: str, output: str) -> ReleaseFacts:
    """Parse a machine's answer.  The application could have forged it, so control characters are removed."""
    lines = [line.removeprefix(MARK) for line in output[-ANSWER_BYTES:].split("\n") if line.startswith(MARK)]
    try:
        facts = _FACTS.validate_python(_clean_texts(json.loads("".join(lines[-1:]))))
    except ValueError, RecursionError:
        return ReleaseFacts(unasked=[f"anything on {machine}: the check gave no answer"])
    facts.variables = [variable for variable in facts.variables if re.fullmatch(r"\w+", variable.name)]
    return facts


async def _compare_tasks(
    machines: DeployMachines, release: str, request: ReleaseProbeRequest, answers: Sequence[ReleaseFacts]
) -> list[ReleaseFinding]:
    """If a new release has Celery, ask the running one which tasks it calls."""
    running = find_running_release(machines.record, machines.present)
    holders = [machine.name for machine in machines.present if running in machine.built]
    if running == release or not holders or all(facts.tasks is None for facts in answers):
        return []
    request = replace(request, archive=f"{machines.instance.archives_dir}/{running}", is_alone=False)
    result = await machines.run_step(holders[0], ProbeRelease(running, request))
    return list(judge_removed_tasks(answers, parse_facts(holders[0], result.out)))


def _clean_texts(value: object) -> object:
    if isinstance(value, dict):
        return {key: _clean_texts(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_clean_texts(item) for item in value]
    return "".join(filter(str.isprintable, value[:_LONGEST_TEXT])) if isinstance(value, str) else value
