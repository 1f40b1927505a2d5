"""Inspects all hosts, plans the steps, and runs them on all hosts at once."""

import asyncio
import os
import time
from collections.abc import Callable, Coroutine, Mapping, Sequence
from dataclasses import replace
from functools import partial

from flightmode.changes_made import note_change
from flightmode.config import Config
from flightmode.errors import FlightmodeError, HostRefused, HostUnfit, StepFailed
from flightmode.model.hosts.durable_shell import render_flushed
from flightmode.model.hosts.provision_progress import ProvisionProgress
from flightmode.provision.adopt.adopt_obstacles import list_adoption_obstacles
from flightmode.provision.checks.clock_check import (
    SYNCHRONISED,
    ClockOffset,
    HostClock,
    clocks_disproving_ours,
    describe_wrong_local_clock,
)
from flightmode.provision.checks.disk_speed_check import remeasure_slow_disk
from flightmode.provision.checks.forbidden_config_edits import ANOTHER_S, WHOSE, trusts_only_foreign_cas
from flightmode.provision.checks.host_prerequisite_checks import refuse_shared_proxy
from flightmode.provision.checks.postgres_package_check import (
    add_apt_simulation,
    find_dropped_but_used,
    find_overridden_preloads,
)
from flightmode.provision.checks.postgres_settings_check import find_rejected_settings
from flightmode.provision.checks.tuning_conflicts import find_tuning_conflicts
from flightmode.provision.commands.rename_together import (
    FINISH_RENAMES,
    locate_draft,
    render_quiet_rename,
    render_renames,
)
from flightmode.provision.commands.restart_commands import NOT_YET
from flightmode.provision.desired.desired_state import DesiredFile, DesiredHost, HostRole
from flightmode.provision.facts.detect_missed_revocation import (
    refuse_etcd_without_list,
    refuse_missed_renewal,
    refuse_missed_revocation,
)
from flightmode.provision.facts.detect_stale_local_passwords import refuse_outdated_files
from flightmode.provision.facts.host_facts import HostFacts
from flightmode.provision.facts_with_parts import parse_facts, render_facts_script
from flightmode.provision.packages.proxy_library_steps import plan_library
from flightmode.provision.plan import HostPlan, ProvisionStep, plan_host_steps
from flightmode.provision.release.compile_on_host import inspect_build_host
from flightmode.provision.release.install import COMES_WITHIN_S, unpack_command
from flightmode.provision.release.prepare import prepare_release_wheels
from flightmode.provision.release.wheels import FlightmodeRelease
from flightmode.provision.step import RUN_AGAIN
from flightmode.remote.port import RemoteHost

LOOK_WITHIN_S = 120.0
STEP_WITHIN_S = 900.0
LASTS_WITHIN_S = 7 * 86400.0
TOLD_AFTER_S = 1.0
"""A step that takes longer is reported while it still runs, because a person is waiting."""
_TAIL = 1200
_TOLD_TAIL = 12000
"""For a step whose output is meant for the operator, such as a list to choose from."""


Say = Callable[[ProvisionProgress], None]


async def gather_facts(
    remote: RemoteHost, wanted: DesiredHost, *, is_preview: bool = False
) -> tuple[HostFacts, HostClock]:
    """The host's facts, and its clock's offset from ours. Raises HostRefused, HostUnreachable.

    Except for a preview, it first finishes interrupted renames, which would outdate the facts.
    """
    script = ("" if is_preview else FINISH_RENAMES) + render_facts_script(wanted)
    asked_s = time.time()
    answer = await remote.run(script, within_s=LOOK_WITHIN_S)
    answered_s = time.time()
    facts = parse_facts(answer.out)
    if facts is None:
        raise HostRefused(f"could not inspect {wanted.name}: {answer.err.strip()[-_TAIL:]}")
    ahead = ClockOffset(facts.clock_s - answered_s, facts.clock_s - asked_s)
    # Ask only if the clocks differ: the query starts a service on the host.
    said = (await remote.run(SYNCHRONISED, within_s=LOOK_WITHIN_S)).out if ahead.is_significant else ""
    return facts, HostClock(wanted.name, ahead, synchronised=said.strip() == "yes")


async def _gather_facts_with_apt(
    config: Config, remote: RemoteHost, wanted: DesiredHost, *, is_preview: bool, disks_have_passed: bool
) -> tuple[HostFacts, HostClock]:
    facts, clock = await gather_facts(remote, wanted, is_preview=is_preview)
    if disks_have_passed:
        facts = replace(facts, fsync_ms=0.0)
    facts = await remeasure_slow_disk(config, wanted, facts, remote)
    return await add_apt_simulation(config, wanted, facts, remote), clock


async def _find_postgres_problems(
    config: Config, wanted: DesiredHost, facts: HostFacts, remote: RemoteHost, release: str | None
) -> list[str]:
    """Ask the host's PostgreSQL about the new settings and extensions, and the defaults of a new `release`."""
    refused = [f"can't run with {each}" for each in await find_rejected_settings(config, wanted, facts, remote)]
    used = await find_dropped_but_used(config, wanted, facts, remote)
    undone = await find_overridden_preloads(config, wanted, facts, remote)
    is_upgraded = wanted.role is HostRole.DATABASE and facts.release and release and release != facts.release
    untuned = await find_tuning_conflicts(config, wanted.name, remote) if is_upgraded else []
    return [f"{wanted.name} {words}" for words in (*refused, *used, *undone, *untuned)]


async def plan_all_hosts(
    config: Config,
    hosts: Sequence[DesiredHost],
    remotes: Mapping[str, RemoteHost],
    release: FlightmodeRelease | None,
    *,
    fence_too: bool = False,
    is_preview: bool = False,
    disks_have_passed: bool = False,
) -> list[HostPlan]:
    """Plan every host. Without a release, each host must have Flightmode and keeps its version.

    With `disks_have_passed`, this command has judged the speed of the disks already, and that verdict stands.
    Raises HostUnfit with the problems of all hosts at once, including problems that one host causes
    for another.  Raises DirectoryOutdated if a host has newer passwords, certificates or revocations.
    """
    inspect = partial(_gather_facts_with_apt, config, is_preview=is_preview, disks_have_passed=disks_have_passed)
    found = await asyncio.gather(*(inspect(remotes[each.name], each) for each in hosts))
    right = clocks_disproving_ours([clock for _, clock in found])
    # If the local clock is wrong, compare each host with a host whose clock is right.
    true = right[0].ahead if right else ClockOffset(0.0, 0.0)
    looked = [(each, facts) for each, (facts, _) in zip(hosts, found, strict=True)]
    empty = {each.name for each, facts in looked if facts.serves is None and not facts.has_data}
    brought = release.name if release else None
    libraries = await asyncio.gather(*(plan_library(each, remotes[each.name], brought) for each in hosts))
    plans = [
        plan_host_steps(
            config,
            replace(each, unwanted=()) if release is None else each,
            facts,
            facts.release if release is None else release.name,
            facts.clock_s - clock.ahead.relative_to(true).minimum_offset_s,
            fence_too=fence_too,
            is_new_cluster=empty >= config.nodes.keys(),
            library=library,
        )
        for each, (facts, clock), library in zip(hosts, found, libraries, strict=True)
    ]
    problems = [describe_wrong_local_clock(right)] if right else []
    problems += [f"{each.name} {problem}" for each in plans for problem in each.unfit]
    problems += [f"{name} {problem}" for name, problem in list_adoption_obstacles(config, looked)]
    problems += refuse_shared_proxy(config, {each.name: facts for each, facts in looked})
    asked = (_find_postgres_problems(config, each, facts, remotes[each.name], brought) for each, facts in looked)
    problems += [words for of_host in await asyncio.gather(*asked) for words in of_host]
    if release is None:
        problems += [
            f"{each.name} has no Flightmode yet: `flightmode provision` installs it"
            for each, facts in looked
            if not facts.release
        ]
    if any(ANOTHER_S in each.unfit for each in plans):
        text = "\n  ".join((*problems, WHOSE))
        raise HostUnfit(text, hint="flightmode regain --help", changed_nothing=True)
    for each, facts in looked:
        _refuse_outdated_directory(each, facts)
    if problems:
        raise HostUnfit("\n  ".join(problems), changed_nothing=True)
    return plans


def _refuse_outdated_directory(wanted: DesiredHost, facts: HostFacts) -> None:
    """Raise DirectoryOutdated if a host of this cluster knows of a change that our files lack."""
    if trusts_only_foreign_cas(wanted, facts.authority):
        return
    refuse_outdated_files(wanted, facts.password_change)
    refuse_missed_revocation(wanted, facts.revoked)
    refuse_etcd_without_list(wanted, facts.revoked)
    refuse_missed_renewal(wanted, facts.certificate)


class _HostBarrier:
    """State shared by the hosts that are provisioned in parallel."""

    def __init__(self, names: Sequence[str]) -> None:
        self.failed = asyncio.Event()
        self._ready = {name: asyncio.Event() for name in names}

    def mark_ready(self, name: str) -> None:
        """Note that this host has only `ProvisionStep.last` steps left, if any."""
        self._ready[name].set()

    async def wait_for_all(self) -> None:
        for event in self._ready.values():
            await event.wait()


async def prepare_release_for_plans(
    plans: Sequence[HostPlan], remotes: Mapping[str, RemoteHost], release: FlightmodeRelease, say: Say
) -> None:
    """Get the release ready for the hosts whose plans install it.  Raises like `prepare_release_wheels`."""
    receivers = [each.name for each in plans if any(step.release for step in each.steps)]
    roles = {each.name: each.role for each in plans if each.role is not None}
    await prepare_release_wheels(release, remotes, roles, receivers, say)


async def run_plans(
    plans: Sequence[HostPlan], remotes: Mapping[str, RemoteHost], release: FlightmodeRelease, say: Say
) -> None:
    """Run the plans on all hosts in parallel, and raise all failures as one error.

    If a host fails, the others finish their current step, unless that step waits for other hosts.
    No step begins before the release is ready for every host that is to get it.
    """
    await prepare_release_for_plans(plans, remotes, release, say)
    together = _HostBarrier([each.name for each in plans])
    done = await asyncio.gather(
        *(_run_host_plan(each, remotes[each.name], release, say, together) for each in plans), return_exceptions=True
    )
    failures = [each for each in done if isinstance(each, FlightmodeError)]
    for each in done:
        if isinstance(each, BaseException) and not isinstance(each, FlightmodeError):
            raise each
    if len(failures) == 1:
        raise failures[0]
    if failures:
        case = next((each.case for each in failures if each.case), "")
        raise StepFailed("\n  ".join(str(each) for each in failures), case=case)


async def _run_host_plan(
    plan: HostPlan, remote: RemoteHost, release: FlightmodeRelease, say: Say, together: _HostBarrier
) -> None:
    failed = together.failed
    of = plan.of or len(plan.steps)
    for number, step in enumerate(plan.steps, start=plan.done + 1):
        if step.last:
            together.mark_ready(plan.name)
            await _cancel_on_failure(failed, together.wait_for_all())
        if failed.is_set():
            return
        began_s = time.monotonic()
        begun = ProvisionProgress(plan.name, number, of, step.title, ended=False, debian=step.debian, case=step.case)
        telling = asyncio.get_running_loop().call_later(TOLD_AFTER_S, say, begun)
        try:
            doing = _run_step(plan, step, remote, release, partial(_report_step_progress, say, begun))
            said = await (_cancel_on_failure(failed, doing) if step.meets else doing)
        except BaseException:
            failed.set()
            raise
        finally:
            telling.cancel()
        if said is None:
            return
        note_change(step.title, plan.name)
        ended_s, told = time.monotonic(), said if step.tells else ""
        took_s = ended_s - began_s
        say(replace(begun, ended=True, took_s=took_s, said=told, ended_s=ended_s))
    together.mark_ready(plan.name)


def _report_step_progress(say: Say, begun: ProvisionProgress, words: str) -> None:
    say(replace(begun, said=words))


async def _cancel_on_failure[T](failed: asyncio.Event, doing: Coroutine[None, None, T]) -> T | None:
    """The result of `doing`; None: another host failed first, and `doing` was cancelled."""
    mine, other = asyncio.ensure_future(doing), asyncio.ensure_future(failed.wait())
    try:
        await asyncio.wait((mine, other), return_when=asyncio.FIRST_COMPLETED)
        return await mine if mine.done() else None
    finally:
        for task in (mine, other):
            task.cancel()
        await asyncio.gather(mine, other, return_exceptions=True)


async def _run_step(
    plan: HostPlan, step: ProvisionStep, remote: RemoteHost, release: FlightmodeRelease, tell: Callable[[str], None]
) -> str:
    """Run the step and return its output. `tell` gets each report of what the step waits for.

    Raises StepFailed, HostUnreachable, HostRefused, HostUnfit.
    """
    if len(step.files) == 1 and not step.files[0].keeps_time:
        (file,) = step.files
        await _upload_file(file, file.path, remote)
        return ""
    # A reboot flushes by itself, and would end a command that still waits for the disk.
    command = render_flushed(step.command) if step.writes and not step.reboots else step.command
    stdin, within_s = step.stdin, STEP_WITHIN_S
    if step.files:
        command = await upload_drafts(step.files, remote)
    if step.release:
        command, stdin = await _release_install_payload(plan, remote, release)
        within_s += COMES_WITHIN_S
    within_s = LASTS_WITHIN_S if step.lasts else within_s
    until_s = time.monotonic() + within_s
    done = await remote.run(command, stdin=stdin, within_s=within_s)
    while step.waits and done.status == NOT_YET and time.monotonic() < until_s:
        tell(done.err.strip()[-_TAIL:])
        done = await remote.run(command, stdin=stdin, within_s=within_s)
    if done.status != 0:
        said = (done.err.strip() or done.out.strip())[-(_TOLD_TAIL if step.tells else _TAIL) :]
        text = f"{plan.name}: {step.title}: status {done.status}: {said}{RUN_AGAIN}"
        # A command that refuses its options has not tried its work.
        raise StepFailed(text, case="" if done.status == os.EX_USAGE else step.case)
    return done.out


async def upload_drafts(files: Sequence[DesiredFile], remote: RemoteHost) -> str:
    """Upload all files as drafts before any is replaced. Returns the command that renames them."""
    for each in files:
        await _upload_file(each, locate_draft(each.path), remote)
    if len(files) == 1 and files[0].keeps_time:
        return render_quiet_rename(files[0].path, files[0].equivalent_digest, files[0].stamp)
    return render_renames([each.path for each in files])


async def _upload_file(file: DesiredFile, path: str, remote: RemoteHost) -> None:
    await remote.put(path, file.content, mode=file.owned.mode, owner=file.owned.owner)


async def _release_install_payload(plan: HostPlan, remote: RemoteHost, release: FlightmodeRelease) -> tuple[str, bytes]:
    """The Python and the wheels that fit this host.  Raises HostUnfit, StepFailed."""
    assert plan.role is not None
    kind = (await inspect_build_host(plan.name, remote)).kind
    archive = await asyncio.to_thread(release.archive_for, kind, plan.role)
    return unpack_command(release.name), archive
