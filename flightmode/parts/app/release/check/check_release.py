"""Runs the release check on the machines: for a built release, and for the running one as a baseline."""

import json
import re
import secrets
import shlex
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from functools import partial
from itertools import dropwhile
from pathlib import PurePosixPath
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
from flightmode.parts.app.machines.run_image import INITS, NO_PYTHON
from flightmode.parts.app.machines.sandbox import compute_entrypoint_s
from flightmode.parts.app.machines.state import find_running_release
from flightmode.parts.app.release.archive import read_image
from flightmode.parts.app.release.check.probe.facts import ANSWER_BYTES, MARK, ReleaseFacts, ReleaseProbeRequest
from flightmode.parts.app.release.check.rules.finding import (
    AdmitEntrypoint,
    ReleaseFinding,
    ReleaseSetup,
    list_definite_faults,
)
from flightmode.parts.app.release.check.rules.release_findings import (
    find_task_risk,
    judge_failed_entrypoint,
    judge_page_assets,
    judge_release,
    judge_removed_tasks,
)
from flightmode.parts.app.release.check.rules.volume_findings import judge_volumes
from flightmode.parts.app.release.check.steps import ProbeRelease
from flightmode.remote.port import RemoteCommandResult

_LONGEST_TEXT: Final = 500
_SHORTEST_LOAD_S: Final = 30.0
_LACKS_PYTHON: Final = re.compile(f"{NO_PYTHON}|exec python3 failed: No such file")
"""The second is what tini says in an image without a shell."""
_FACTS = TypeAdapter(ReleaseFacts)

RunProbe = Callable[[str, ReleaseProbeRequest], Awaitable[RemoteCommandResult]]
"""Runs the probe on the machine of this name."""


async def check_release(
    machines: DeployMachines,
    names: Sequence[str],
    release: str,
    image: ImageRelease | None = None,
    admit: AdmitEntrypoint | None = None,
) -> list[ReleaseFinding]:
    """Run the probe on the machines.  A failed probe is reported as a finding, not raised.

    `admit` decides whether the image's ENTRYPOINT may run.  Omit it for the running release, whose ENTRYPOINT may.
    """
    setup = resolve_image_command(describe_setup(machines.config), image)
    setup = replace(setup, replaces_release=machines.record.good not in ("", release))
    image_findings = [] if image is None else list(judge_volumes(image, setup.disposable_volumes))
    request = build_probe_request(machines, release, setup, is_alone=len(names) == 1)

    async def probe(name: str, request: ReleaseProbeRequest) -> RemoteCommandResult:
        return await machines.run_step(name, ProbeRelease(release, request))

    admit_image = None if admit is None else partial(admit, image_findings)
    facts, findings = await probe_release(machines, names, request, setup, probe, admit_image, is_baseline=not admit)
    task_findings = await _compare_tasks(machines, release, request, facts) if setup.workers else []
    return [*image_findings, *findings, *task_findings]


async def probe_release(
    machines: DeployMachines,
    names: Sequence[str],
    request: ReleaseProbeRequest,
    setup: ReleaseSetup,
    probe: RunProbe,
    admit: Callable[[], Awaitable[bool]] | None = None,
    *,
    is_baseline: bool = False,
) -> tuple[list[ReleaseFacts], list[ReleaseFinding]]:
    """Return each machine's facts, and the findings.  If the probe asks for it, repeat it through the ENTRYPOINT.

    If that fails, the first facts stay guesses.  So in a baseline they excuse nothing, and neither does the failure.
    """
    answers = await run_on_each(names, lambda name: probe(name, request))
    facts = [parse_facts(name, result.out) for name, result in answers.items()]
    if all(_LACKS_PYTHON.search(result.out) for result in answers.values()):
        return facts, [ReleaseFinding("Could not ask about the application's settings: the image has no Python.")]
    if not any(answer.needs_entrypoint for answer in facts) or (admit is not None and not await admit()):
        return facts, judge_release(facts, setup)
    prepared = await _probe_through_entrypoint(machines, names, request, probe)
    if isinstance(prepared, ReleaseFinding):
        return facts, [*([] if is_baseline else [prepared]), *judge_release(facts, setup)]
    return prepared, judge_release(prepared, replace(setup, entrypoint=()))


async def _probe_through_entrypoint(
    machines: DeployMachines, names: Sequence[str], request: ReleaseProbeRequest, probe: RunProbe
) -> list[ReleaseFacts] | ReleaseFinding:
    """Return the facts, or why the ENTRYPOINT has not started the probe.  It may migrate, so one machine goes first."""
    request = replace(request, runs_entrypoint=True)
    first, *others = names
    machines.report(f"{first}: running the image's ENTRYPOINT for the check")
    began_s = time.monotonic()
    answer = await probe(first, request)
    if f"\n{MARK}" not in f"\n{answer.out}":
        within_s = compute_entrypoint_s(machines.config)
        return judge_failed_entrypoint(within_s if time.monotonic() - began_s >= within_s else None)
    answers = {first: answer, **await run_on_each(others, lambda name: probe(name, request))}
    return [parse_facts(name, result.out) for name, result in answers.items()]


async def read_running_faults(machines: DeployMachines, new_findings: Sequence[ReleaseFinding]) -> frozenset[str]:
    """Return the definite faults of the running release.  If it gives no answer, it counts as free of faults.

    Call this before the migration, which may break the running release.  That release is probed only if the new
    one has a definite finding.  Its health page is always fetched, because that is impossible after the switch.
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
    """Return a finding if the health check's output lists assets of the page that are not served."""
    unserved = [line.removeprefix(UNSERVED) for line in output.splitlines() if line.startswith(UNSERVED)]
    return judge_page_assets(health_check_path(config), unserved) if unserved else None


async def fetch_image(machines: DeployMachines, name: str, release: str) -> ImageRelease | None:
    """Return the image in the release's archive.  A damaged archive gives None, so that it can't block a deploy."""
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
    entrypoint = [word for word in image.entrypoint if word]
    command = list(image.cmd)
    for words in (entrypoint, command):
        if words and PurePosixPath(words[0]).name in INITS:
            words[:] = dropwhile(lambda word: word.startswith("-"), words[1:])
    setup = replace(setup, entrypoint=entrypoint)
    if setup.command != IMAGE_COMMAND:
        return setup
    is_shell_form = len(command) == 3 and command[1] == "-c" and command[0].endswith("sh")
    return replace(setup, command=command[-1] if is_shell_form else shlex.join(command), is_image_command=True)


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
        entrypoint=list(setup.entrypoint),
        is_image_command=setup.is_image_command,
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
    """If a new release has Celery, ask the running one about its tasks.  This also sets `machines.rollback_risk`."""
    running = find_running_release(machines.record, machines.present)
    holders = [machine.name for machine in machines.present if running in machine.built]
    if running == release:
        return []
    running_facts = ReleaseFacts()
    if holders and any(facts.tasks is not None for facts in answers):
        request = replace(request, archive=f"{machines.instance.archives_dir}/{running}", is_alone=False)
        result = await machines.run_step(holders[0], ProbeRelease(running, request))
        running_facts = parse_facts(holders[0], result.out)
    machines.rollback_risk = find_task_risk(answers, running_facts, list(machines.config.app.workers.values()))
    return list(judge_removed_tasks(answers, running_facts))


def _clean_texts(value: object) -> object:
    if isinstance(value, dict):
        return {key: _clean_texts(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_clean_texts(item) for item in value]
    return "".join(filter(str.isprintable, value[:_LONGEST_TEXT])) if isinstance(value, str) else value
