"""Gets a release ready for every kind of host, before any host is changed."""

import asyncio
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace

from flightmode.errors import HostUnfit
from flightmode.model.hosts.provision_progress import ProvisionProgress
from flightmode.provision.desired.desired_state import HostRole
from flightmode.provision.release.binaries_and_platforms import HostPlatform
from flightmode.provision.release.cargo import can_compile_locally_for, compile_locally
from flightmode.provision.release.compile_on_host import (
    JOB_MB,
    BuildHost,
    compile_on_host,
    inspect_build_host,
    install_build_packages,
    remove_build_dirs,
)
from flightmode.provision.release.published_wheel import fetch_binaries, locate_wheel
from flightmode.provision.release.rust_toolchain import chosen_server
from flightmode.provision.release.wheels import OPERATOR, READY, FlightmodeRelease, may_compile_for
from flightmode.remote.port import RemoteHost

Say = Callable[[ProvisionProgress], None]


async def prepare_release_wheels(
    release: FlightmodeRelease,
    remotes: Mapping[str, RemoteHost],
    roles: Mapping[str, HostRole],
    receivers: Collection[str],
    say: Say,
) -> None:
    """Pack the wheels for `receivers`.  What is not installed, cached or published is compiled first.

    `roles` has them, and the other hosts that could compile.  Raises HostUnfit, HostUnreachable,
    RequestWrong, StepFailed, WheelRefused.
    """
    hosts = await _inspect_build_hosts(receivers, remotes)
    # What a database node compiles serves every role.  What an older glibc compiles also runs on a
    # newer one.
    needs = sorted(
        {(each.kind, roles[each.name]) for each in hosts},
        key=lambda need: (need[1] is not HostRole.DATABASE, need[0].glibc_version, repr(need)),
    )
    # A download fails in seconds and a build takes minutes, so all downloads come first.
    for kind in dict.fromkeys(kind for kind, _ in needs):
        await asyncio.to_thread(release.dependencies_for, kind)
        if any(release.binaries_for(kind, role) is None for each, role in needs if each == kind):
            await _take_published_wheel(release, kind, say)
    for kind, role in needs:
        if release.binaries_for(kind, role) is None:
            await _compile_in_checkout(release, kind, say)
        if release.binaries_for(kind, role) is None:
            allowed = [name for name in roles if may_compile_for(roles[name], role)]
            builder = choose_builder(await _inspect_build_hosts(allowed, remotes), roles, kind, role)
            await _compile_on_builder(builder, roles[builder.name], remotes[builder.name], release, say)
        await asyncio.to_thread(release.archive_for, kind, role)


async def _inspect_build_hosts(names: Collection[str], remotes: Mapping[str, RemoteHost]) -> list[BuildHost]:
    return await asyncio.gather(*(inspect_build_host(name, remotes[name]) for name in names))


def choose_builder(
    hosts: Sequence[BuildHost], roles: Mapping[str, HostRole], kind: HostPlatform, role: HostRole
) -> BuildHost:
    """Choose who compiles for a host of this kind and role.  Raises HostUnfit if nobody can.

    A host that compiles already comes first, and one that would swap last.  Then the primary comes last,
    because a build that swaps keeps the disk busy.  Then a host comes first that needs no swap file, then
    a database node, and then the host with the most free memory.
    """
    fitting = [
        each
        for each in hosts
        if may_compile_for(roles[each.name], role)
        and each.kind.machine == kind.machine
        and each.kind.glibc_version <= kind.glibc_version
    ]
    able = [each for each in fitting if not each.reason_cannot_compile]
    if not able:
        problems = "".join(f"\n  {each.name} {each.reason_cannot_compile}" for each in fitting)
        raise HostUnfit(
            f"one of these hosts must compile Flightmode for {kind}, and none "
            f"can. Add memory or disk space to one, or name a compiled wheel in {READY}:{problems}",
            changed_nothing=True,
        )

    def rank_host(host: BuildHost) -> tuple[int, ...]:
        is_database = roles[host.name] is HostRole.DATABASE
        has_memory = host.memory_mb >= JOB_MB
        return host.compiles, has_memory, not host.is_primary, not host.lacks_swap, is_database, host.memory_mb

    return max(able, key=rank_host)


async def _take_published_wheel(release: FlightmodeRelease, kind: HostPlatform, say: Say) -> None:
    """Cache the binaries of the wheel beside the installed one's source, or say why there are none."""
    place = locate_wheel(release.source, kind.machine)
    if place is None:
        return
    with _report_step(ProvisionProgress("here", 1, 1, f"fetch the wheel for {kind}", ended=False), say) as said:
        try:
            binaries = await asyncio.to_thread(fetch_binaries, place, release.source, kind)
        except OSError as wrong:
            said.append(f"got no wheel from {place} ({wrong.strerror or wrong}), so a server must compile")
        else:
            release.cache_binaries(binaries, kind, OPERATOR)
            said.append(f"using {place}")


async def _compile_in_checkout(release: FlightmodeRelease, kind: HostPlatform, say: Say) -> None:
    checkout, sources = release.source.checkout, release.source.rust_files
    if checkout is None or not can_compile_locally_for(kind, checkout):
        return
    with _report_step(
        ProvisionProgress("here", 1, 1, f"compile Flightmode for {kind}", ended=False, compiles=True), say
    ):
        binaries = await asyncio.to_thread(compile_locally, checkout, sources, release.profile)
    release.cache_binaries(binaries, kind, OPERATOR)


async def _compile_on_builder(
    builder: BuildHost, role: HostRole, remote: RemoteHost, release: FlightmodeRelease, say: Say
) -> None:
    why = f"nothing is compiled for {builder.kind} yet: this takes some minutes, once"
    rust_server = chosen_server()
    title = "install the C compiler"
    with _report_step(ProvisionProgress(builder.name, 1, 2, title, ended=False, said=why, debian=True), say):
        await install_build_packages(builder, remote)
    step = ProvisionProgress(builder.name, 2, 2, f"compile Flightmode for {builder.kind}", ended=False, compiles=True)
    with _report_step(step, say):
        binaries = await compile_on_host(
            builder, remote, release, rust_server, lambda words: say(replace(step, title=f"compiling, {words}"))
        )
        release.cache_binaries(binaries, builder.kind, role)
        await remove_build_dirs(builder, remote, release)


@contextmanager
def _report_step(step: ProvisionProgress, say: Say) -> Iterator[list[str]]:
    """Report the start of a step, and its end if it succeeds.  The block may add lines for the end."""
    began_s, said = time.monotonic(), list[str]()
    say(step)
    yield said
    ended_s = time.monotonic()
    say(replace(step, ended=True, took_s=ended_s - began_s, said="\n".join(said), ended_s=ended_s))
