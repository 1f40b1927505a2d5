"""Gets a release ready for every kind of host, before any host is changed."""

import asyncio
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace

from flightmode.errors import HostUnfit
from flightmode.model.progress import Progress
from flightmode.provision.desired import Role
from flightmode.provision.release.binaries import Kind
from flightmode.provision.release.cargo import compile_here, compiles_here_for
from flightmode.provision.release.host_build import (
    Builder,
    clean_up,
    compile_there,
    install_compiler,
    look_at,
)
from flightmode.provision.release.wheels import OPERATOR, READY, Release, may_compile
from flightmode.remote.port import Remote

Say = Callable[[Progress], None]


async def prepare(
    release: Release,
    remotes: Mapping[str, Remote],
    roles: Mapping[str, Role],
    receivers: Collection[str],
    say: Say,
) -> None:
    """Pack the wheels for `receivers`.  What is neither installed nor cached is compiled first.

    `roles` has them, and the other hosts that could compile.  Raises HostUnfit, HostUnreachable,
    StepFailed, WheelRefused.
    """
    hosts = await _look_at_all(receivers, remotes)
    # What a database node compiles serves every role.  What an older glibc compiles also runs on a
    # newer one.
    needs = sorted(
        {(each.kind, roles[each.name]) for each in hosts},
        key=lambda need: (need[1] is not Role.DATABASE, need[0].glibc, repr(need)),
    )
    # A download fails in seconds and a build takes minutes, so all downloads come first.
    for kind in dict.fromkeys(kind for kind, _ in needs):
        await asyncio.to_thread(release.dependencies_for, kind)
    for kind, role in needs:
        if release.binaries_for(kind, role) is None:
            await _compile_in_checkout(release, kind, say)
        if release.binaries_for(kind, role) is None:
            allowed = [name for name in roles if may_compile(roles[name], role)]
            builder = choose_builder(await _look_at_all(allowed, remotes), roles, kind, role)
            await _compile_on(builder, roles[builder.name], remotes[builder.name], release, say)
        await asyncio.to_thread(release.archive_for, kind, role)


async def _look_at_all(names: Collection[str], remotes: Mapping[str, Remote]) -> list[Builder]:
    return await asyncio.gather(*(look_at(name, remotes[name]) for name in names))


def choose_builder(
    hosts: Sequence[Builder], roles: Mapping[str, Role], kind: Kind, role: Role
) -> Builder:
    """Choose who compiles for a host of this kind and role.  Raises HostUnfit if nobody can.

    A host that compiles already comes first, and the primary last.  Otherwise a database node
    comes first, and then the host with the most free memory.
    """
    fitting = [
        each
        for each in hosts
        if may_compile(roles[each.name], role)
        and each.kind.machine == kind.machine
        and each.kind.glibc <= kind.glibc
    ]
    able = [each for each in fitting if not each.lacks]
    if not able:
        problems = "".join(f"\n  {each.name} {each.lacks}" for each in fitting)
        raise HostUnfit(
            f"nothing was changed: one of these hosts must compile Flightmode for {kind}, and none "
            f"can. Add swap or disk space to one, or name a compiled wheel in {READY}:{problems}"
        )
    return max(
        able,
        key=lambda e: (e.compiles, not e.is_primary, roles[e.name] is Role.DATABASE, e.memory_mb),
    )


async def _compile_in_checkout(release: Release, kind: Kind, say: Say) -> None:
    checkout, sources = release.source.checkout, release.source.rust
    if checkout is None or not compiles_here_for(kind):
        return
    with _step(Progress("here", 1, 1, f"compile Flightmode for {kind}", ended=False), say):
        binaries = await asyncio.to_thread(compile_here, checkout, sources, release.profile)
    release.keep(binaries, kind, OPERATOR)


async def _compile_on(
    builder: Builder, role: Role, remote: Remote, release: Release, say: Say
) -> None:
    why = f"nothing is compiled for {builder.kind} yet: this takes some minutes, once"
    title = "install the Rust compiler"
    with _step(Progress(builder.name, 1, 2, title, ended=False, said=why, debian=True), say):
        await install_compiler(builder, remote)
    step = Progress(builder.name, 2, 2, f"compile Flightmode for {builder.kind}", ended=False)
    with _step(step, say):
        binaries = await compile_there(
            builder, remote, release, lambda words: say(replace(step, title=f"compiling, {words}"))
        )
        release.keep(binaries, builder.kind, role)
        await clean_up(builder, remote, release)


@contextmanager
def _step(step: Progress, say: Say) -> Iterator[None]:
    """Report the start of a step, and its end if it succeeds."""
    began_s = time.monotonic()
    say(step)
    yield
    ended_s = time.monotonic()
    say(replace(step, ended=True, took_s=ended_s - began_s, said="", ended_s=ended_s))
