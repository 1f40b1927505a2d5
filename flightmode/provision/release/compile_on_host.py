"""Has one host compile Flightmode's Rust, with a pinned toolchain.

The host may serve clients meanwhile.  So cargo runs in a systemd unit with the lowest priority and
a memory limit, and the kernel kills it first if memory runs out.  The unit outlives a lost SSH
connection, and the next run finds it.

Crates run their own code while they are compiled.  So cargo runs as a user that ends with the unit,
and can write only to its own two directories.  Root reads the result after that.
It follows no link there.

The unit downloads the toolchain, and removes it however the build ends.  After a power cut, the boot removes it.
"""

import asyncio
import base64
import re
import tarfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import PurePosixPath

from flightmode.errors import HostUnfit, StepFailed
from flightmode.model.hosts.build_swap_file import SWAP_FILE, SWAP_MB
from flightmode.model.hosts.durable_shell import render_durable_write, render_open_cache
from flightmode.program_files import render_program
from flightmode.provision.commands.apt_install import UPDATE, locked_apt_command
from flightmode.provision.commands.throwaway_user import render_systemd_run
from flightmode.provision.packages.supported_distros import NAMED
from flightmode.provision.release.binaries_and_platforms import OUTPUTS, Binaries, HostPlatform, tar
from flightmode.provision.release.build_swap import render_lend_swap
from flightmode.provision.release.cargo import cargo_argv, cargo_output_dir
from flightmode.provision.release.rust_toolchain import (
    DOWNLOAD_FAILED,
    HASH_DIFFERS,
    MIRROR,
    TOOLCHAIN,
    render_fetch_toolchain,
)
from flightmode.provision.release.wheels import FlightmodeRelease
from flightmode.remote.port import RemoteHost
from flightmode.shell_template import sh

BUILDS = "/var/cache/flightmode-build"
JOB_MB = 700
"""The memory that one compiler process may need.  With less, it needs swap."""
LEAST_MB = 200
"""The free memory that it needs beside swap.  A serving node of 1 GB has about 240 MB.

The unit then gets 150 MB.  The whole build fits into that and the swap file: it holds up to 500 MB.
"""
_SPARED_MB = 50
"""The part of the free memory that the compiler leaves to the host's other work."""
DISK_MB = 2048
"""For gcc, the toolchain, the crates and the output."""
REPORT_EVERY_S = 10.0
_POLL_S = 1.0
_APT_WITHIN_S = 1800.0
_BUILD_WITHIN_S = 3 * 3600
_TAIL = 1500
_INSIDE = "/tmp/build"
"""Where the unit sees its build's directory.  Only root can enter `BUILDS`."""
_AT_BOOT = "/etc/tmpfiles.d/flightmode-build.conf"
_ENDED = "the build's status: "
_SAVE_MEMORY = "export MALLOC_CONF=narenas:1,dirty_decay_ms:0 CARGO_PROFILE_RELEASE_CODEGEN_UNITS=16"
"""Makes rustc's allocator return freed memory at once, and the optimizer hold only a part of a crate at a time."""

LOOK = render_program(__file__, "build_host_facts.sh", swap_name=PurePosixPath(SWAP_FILE).name)
"""A shell script that prints what `BuildHost` holds, and changes nothing."""


@dataclass(frozen=True, slots=True)
class BuildHost:
    """A host, and what it has to offer to a compiler."""

    name: str
    kind: HostPlatform
    cores: int
    memory_mb: int
    """What is available now."""
    swap_mb: int
    disk_mb: int
    is_primary: bool = False
    compiles: bool = False
    """An earlier run has started a build here, which has taken its memory already."""

    @property
    def lacks_swap(self) -> bool:
        """Whether it needs a swap file for the build."""
        return self.memory_mb + self.swap_mb < JOB_MB

    @property
    def reason_cannot_compile(self) -> str:
        """Why it can't compile, or nothing."""
        if self.compiles:
            return ""
        if self.memory_mb < LEAST_MB:
            return f"has {self.memory_mb} MB of free memory; the compiler needs {LEAST_MB} MB"
        needed_mb = DISK_MB + (SWAP_MB if self.lacks_swap else 0)
        if self.disk_mb < needed_mb:
            return f"has {self.disk_mb} MB free in /usr or /var; the compiler needs {needed_mb} MB"
        return ""

    @property
    def max_parallel_jobs(self) -> int:
        """How many compiler processes fit into its memory."""
        return max(1, min(self.cores, self.memory_mb // JOB_MB))


async def inspect_build_host(name: str, remote: RemoteHost) -> BuildHost:
    """Ask a host for its kind and its free resources.  Raises HostUnfit."""
    answer = await remote.run(LOOK)
    facts = {key: value for key, _, value in (line.partition(" ") for line in answer.out.splitlines())}
    try:
        kind = HostPlatform(facts["version"], facts["machine"])
        amounts = [int(facts[key]) for key in ("cores", "MemAvailable:", "SwapFree:", "disk")]
    except KeyError, ValueError:
        kind = None
    if kind is None or not kind.is_supported:
        text = f"{name} does not answer like a supported host ({NAMED}, on x86_64 or aarch64)"
        raise HostUnfit(f"{text}: {' '.join((answer.out + answer.err).split())[-_TAIL:]}")
    cores, memory_mb, swap_mb, disk_mb = amounts
    is_primary = "primary" in facts
    compiles = "compiles" in facts
    return BuildHost(name, kind, cores, memory_mb, swap_mb, disk_mb, is_primary, compiles)


async def install_build_packages(builder: BuildHost, remote: RemoteHost) -> None:
    """Install what a build needs besides Rust.  It never removes a package for that.  Raises StepFailed."""
    install = "install -q -y --no-install-recommends --no-remove gcc libc6-dev curl ca-certificates"
    await _run_or_fail(builder, remote, locked_apt_command(UPDATE, install), within_s=_APT_WITHIN_S)


async def compile_on_host(
    builder: BuildHost, remote: RemoteHost, release: FlightmodeRelease, rust_server: str, tell: Callable[[str], None]
) -> Binaries:
    """Compile on the host, and return the result.  `tell` gets the progress.  Raises StepFailed.

    After a failure the output stays until the next boot, so that another run continues where cargo stopped.
    """
    home, unit = f"{BUILDS}/{release.build_id}", f"flightmode-build-{release.build_id}"
    script = {"build.sh": _render_build_script(builder, release.profile, rust_server).encode()}
    sources = tar({**release.source.rust_files, **script})
    await _run_or_fail(builder, remote, _start_build_command(builder, home, unit), stdin=sources)
    status, log = await _wait_for_build(builder, remote, home, unit, tell)
    if status != "0":
        raise StepFailed(_describe_build_failure(builder, status, log, home))
    fetch = f"tar -cz -C {home}/target {' '.join(OUTPUTS)} >{home}/result"
    encoded = await _run_or_fail(builder, remote, f"{fetch} && base64 {home}/result")
    try:
        binaries = Binaries.from_tar(base64.b64decode(encoded))
    except KeyError, ValueError, tarfile.TarError:
        raise StepFailed(f"{builder.name}'s build did not leave its results as plain files") from None
    if not binaries.can_run_on(builder.kind):
        raise StepFailed(f"{builder.name} compiled programs that do not fit {builder.kind}")
    return binaries


async def remove_build_dirs(builder: BuildHost, remote: RemoteHost, release: FlightmodeRelease) -> None:
    """Remove this build's directory, and those of builds that failed days ago."""
    old = f"find {BUILDS} -mindepth 1 -maxdepth 1 -mtime +1 -exec rm -rf {{}} +"
    last = f"rmdir --ignore-fail-on-non-empty {BUILDS}"
    remove_boot_rule = f"if [ ! -e {BUILDS} ]; then rm -f {_AT_BOOT}; fi"
    await _run_or_fail(builder, remote, f"rm -rf {BUILDS}/{release.build_id}* && {old} && {last} && {remove_boot_rule}")


def _render_build_script(builder: BuildHost, profile: str, rust_server: str) -> str:
    return sh(t"""export CARGO_HOME="$PWD/cargo" PYO3_NO_PYTHON=1 PYO3_BUILD_EXTENSION_MODULE=1
export CARGO_TERM_PROGRESS_WHEN=always CARGO_TERM_PROGRESS_WIDTH=100 CARGO_TERM_COLOR=never
{_SAVE_MEMORY if builder.memory_mb < JOB_MB else "":raw}
export RUSTC="$PWD/{TOOLCHAIN:raw}/bin/rustc"
{render_fetch_toolchain(rust_server, builder.kind.machine):raw} &&
    {TOOLCHAIN}/bin/{cargo_argv(profile)} --jobs {builder.max_parallel_jobs} &&
    cp {[f"{cargo_output_dir(profile)}/{name}" for name in OUTPUTS]} target/
printf "\\n{_ENDED:raw}%s\\n" $?
""")


def _start_build_command(builder: BuildHost, home: str, unit: str) -> str:
    """Return a shell command that reads the sources and starts the unit, unless it runs."""
    properties = (
        "Nice=19",
        "CPUWeight=1",
        "IOWeight=1",
        "IOSchedulingClass=idle",
        "OOMScoreAdjust=1000",
        "OOMPolicy=continue",
        f"MemoryMax={max(builder.memory_mb - _SPARED_MB, builder.memory_mb // 2)}M",
        f"RuntimeMaxSec={_BUILD_WITHIN_S}",
        f"BindPaths={home}:{_INSIDE}",
        f"WorkingDirectory={_INSIDE}",
        f"ExecStopPost=/bin/rm -rf {TOOLCHAIN}",
    )
    print_rules = f"printf 'R! %s\\n' '{BUILDS}/*/{TOOLCHAIN}' {_AT_BOOT}"
    return render_program(
        __file__,
        "start_build.sh",
        is_running=_render_is_running(unit),
        builds=BUILDS,
        open_cache=render_open_cache(home),
        write_removal_at_boot=render_durable_write(print_rules, _AT_BOOT),
        home=home,
        outputs=[f"target/{name}" for name in OUTPUTS],
        lend_swap=render_lend_swap() if builder.lacks_swap else "",
        systemd_run=render_systemd_run(f"{home}/log", *properties),
        unit=unit,
    )


def _render_is_running(unit: str) -> str:
    """A unit that is deactivating still has processes, which could change the result."""
    return f"systemctl is-active {unit} | grep -qxE 'active|(de)?activating'"


async def _wait_for_build(
    builder: BuildHost, remote: RemoteHost, home: str, unit: str, tell: Callable[[str], None]
) -> tuple[str, str]:
    """Wait until the unit has ended.  Return the build's exit status, if any, and its last output."""
    ask = f"""if {_render_is_running(unit)}; then echo running; else echo ended; fi
tail -c 20000 {home}/log 2>/dev/null || true"""
    began_s, due_s = time.monotonic(), 0.0
    while True:
        state, _, log = (await _run_or_fail(builder, remote, ask)).partition("\n")
        if state != "running":
            ended = re.search(rf"\n{_ENDED}(\d+)\n", log)
            return (ended[1], log[: ended.start()]) if ended else ("", log)
        passed_s = time.monotonic() - began_s
        if passed_s >= due_s:
            due_s = passed_s + REPORT_EVERY_S
            tell(f"{passed_s:.0f} s: {_parse_cargo_progress(log)}")
        await asyncio.sleep(_POLL_S)


def _parse_cargo_progress(log: str) -> str:
    counts = re.findall(r"Building \[.*?\] (\d+)/(\d+)", log)
    return f"{' of '.join(counts[-1])} parts are compiled" if counts else "downloading Rust and the crates"


def _describe_build_failure(builder: BuildHost, status: str, log: str, home: str) -> str:
    if not status:
        why = "the build ended without a status, as after a stop, a reboot or its time limit"
    elif status == str(DOWNLOAD_FAILED):
        why = f"it could not download Rust: let it reach the address below, or name a mirror in {MIRROR}"
    elif status == str(HASH_DIFFERS):
        why = f"a download of Rust does not have the pinned SHA-256, so it did not run: name another mirror in {MIRROR}"
    elif "SIGKILL" in log or status == "137":
        why = "the compiler was killed, probably for lack of memory: add swap, or free some memory"
    else:
        why = f"the build ended with status {status}"
    lines = (line.rstrip() for line in log.splitlines())
    output = "\n".join(line for line in lines if line and not re.match(r"\s*\w+ \[[=> ]*\]", line))
    return (
        f"{builder.name} could not compile Flightmode: {why}. The cluster was not changed. "
        f"The end of {home}/log there:\n{output[-_TAIL:]}"
    )


async def _run_or_fail(
    builder: BuildHost, remote: RemoteHost, command: str, *, stdin: bytes | None = None, within_s: float = 600.0
) -> str:
    done = await remote.run(command, stdin=stdin, within_s=within_s)
    if done.status != 0:
        output = (done.err.strip() or done.out.strip())[-_TAIL:]
        text = f"{builder.name} could not compile Flightmode: status {done.status}: {output}"
        raise StepFailed(text)
    return done.out
