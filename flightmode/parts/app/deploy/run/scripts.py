"""The shell commands of `flightmode run`.  Pure.

Two transient units take part.  The *lease* lives as long as we write to its standard input.  The
*command* is bound to it, so systemd stops the command when our connection ends or falls silent.

The command's words and its exit status pass through files in the lease's directory.  As arguments,
systemd would expand the words, and sudo would log them.  And the status of `systemd-run` mixes the
command's with its own: it is 0 after SIGTERM.
"""

import base64
from dataclasses import dataclass
from math import ceil
from typing import Final

from flightmode.config import Config
from flightmode.model.app.app_paths import AppInstance
from flightmode.parts.app.machines.provision.temporary_files import render_disk_tmp
from flightmode.parts.app.machines.provision.units import render_sandbox
from flightmode.parts.app.machines.sandbox import join_with_release
from flightmode.program_files import render_program
from flightmode.shell_template import sh

LEASE_S: Final = 30
READY: Final = b"ready\n"
"""The lease prints this when the command may start."""
RENEW: Final = b"renew\n"
INTERRUPT: Final = b"interrupt\n"
REPORT: Final = b"report\n"
"""Makes the lease print `OUTCOME`, and then nothing, `STARTED` or the exit status."""
OUTCOME: Final = "outcome:"
STARTED: Final = "started"


@dataclass(frozen=True, slots=True)
class OneOffRun:
    """One run of a command on one machine."""

    instance: AppInstance
    release: str
    token: str
    """Tells it from the other runs."""
    is_current: bool = True
    """False for the release of a first deploy that has not succeeded."""

    @property
    def unit(self) -> str:
        return self.instance.unit_name(f"run-{self.token}")

    @property
    def lease(self) -> str:
        return f"{self.instance.prefix}-lease-{self.token}"

    @property
    def directory(self) -> str:
        return f"/run/{self.lease}"

    @property
    def release_dir(self) -> str:
        return f"{self.instance.releases_dir}/{self.release}"


def hold_lease(run: OneOffRun) -> str:
    """Start the lease.  Its first line of input is `encode_command`, and the others are orders.

    A deploy keeps each release that a process names, as this one does.  The release is still the
    current one after that, or the record still names it.  So no deploy has begun to delete it.
    """
    is_kept = sh(t'[ "$(readlink {run.instance.current_link})" = {run.release_dir} ]')
    if not run.is_current:
        attempt = f'"{run.release}.'
        is_kept = sh(t"{{ [ -d {run.release_dir} ] && grep -qF {attempt} {run.instance.deploy_record_file}; }}")
    script = render_program(
        __file__,
        "hold_lease.sh",
        is_kept=is_kept,
        run=run,
        lease_s=LEASE_S,
        ready=READY.decode().strip(),
        interrupt=INTERRUPT.decode().strip(),
        report=REPORT.decode().strip(),
        outcome=OUTCOME,
    )
    words = _systemd_run_args(f"{run.lease}.service", "the connection of", "--pipe")
    words += [f"--property=RuntimeDirectory={run.lease}", "/bin/bash", "--norc", "-c"]
    return sh(t"exec {[*words, script.replace('$', '$$')]}")


def encode_command(run: OneOffRun, words: list[bytes]) -> bytes:
    """Return the line that gives the lease the script for these words.

    The script outlives Ctrl-C, and hides bash's remark on a killed command.  If systemd stops it,
    it writes no status: a command may exit with 0 then, although its work is not done.
    """
    command = b" ".join(b"'" + each.replace(b"'", b"'\\''") + b"'" for each in words)
    script = b"""trap : INT QUIT
trap exit TERM HUP
echo %(started)s > %(status)s || exit
{ (exec -- ${FLIGHTMODE_ENTER_IMAGE:+"$FLIGHTMODE_ENTER_IMAGE" words} %(command)s 2>&3 3>&-); } 3>&2 2>/dev/null
echo $? > %(status)s
""" % {b"started": STARTED.encode(), b"status": f"{run.directory}/status".encode(), b"command": command}
    return base64.b64encode(script) + b"\n"


def start_command(config: Config, run: OneOffRun, *, has_terminal: bool) -> str:
    """Run the command in the application's sandbox, with our standard input and output."""
    lines = [each.strip() for each in render_sandbox(config).splitlines()]
    lines = [each for each in lines if each and not each.startswith("#")]
    lines += [f"BindsTo={run.lease}.service", f"After={run.lease}.service", "IgnoreSIGPIPE=no"]
    # The staging site's sandbox has an empty /run.
    lines += [f"BindReadOnlyPaths={run.directory}/command", f"BindPaths={run.directory}/status"]
    lines += render_disk_tmp(run.instance, run.token, is_unique=True).splitlines()
    lines += [f"TimeoutStopSec={ceil(config.app.stop_s)}"]
    words = _systemd_run_args(run.unit, "the command of", "--pty" if has_terminal else "--pipe")
    words += [f"--property={each}" for each in lines]
    start = join_with_release(run.instance, run.release, words, f". {run.directory}/command")
    # Only the owner of a pipe can open it by a name such as /dev/stdout.
    return f"""for number in 0 1 2; do
    case $(readlink /proc/$$/fd/$number) in
        pipe:*) chown {run.instance.user} /proc/$$/fd/$number ;;
    esac
done
SYSTEMD_ADJUST_TERMINAL_TITLE=0 exec {start}"""


def _systemd_run_args(unit: str, what: str, streams: str) -> list[str]:
    names = [f"--unit={unit}", f"--description=Flightmode: {what} `flightmode run`"]
    return ["systemd-run", "--quiet", "--collect", "--wait", streams, *names]
