"""The shell commands of `flightmode run`.  Pure.

It starts two transient systemd units.  The *lease* runs as long as we keep writing to its standard input.  The
*command* is bound to the lease, so systemd stops it when our connection is closed or stalls.

The command's arguments and its exit status pass through files in the lease's directory.  On a command line,
systemd would expand the arguments, and sudo would log them.  And the exit status of `systemd-run` isn't always
the command's: it is 0 after SIGTERM.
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
    """A random text, which makes the names of its units unique."""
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
    """Start the lease.  Its input is the line of `encode_command`, and then RENEW, INTERRUPT or REPORT.

    A deploy doesn't delete a release that a running process names, as the lease does.  So the lease first checks that
    the release is still current, or still in the record.  If it is, no deploy has begun to delete it.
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
    """Return the lease's first line of input: a script, in Base64, that runs this command.

    The script survives Ctrl-C, and hides bash's message about a killed command.  If systemd stops it, it writes
    no status, because a command may then exit with 0 although its work is not done.
    """
    command = b" ".join(b"'" + word.replace(b"'", b"'\\''") + b"'" for word in words)
    script = b"""trap : INT QUIT
trap exit TERM HUP
echo %(started)s > %(status)s || exit
{ (exec -- ${FLIGHTMODE_ENTER_IMAGE:+"$FLIGHTMODE_ENTER_IMAGE" words} %(command)s 2>&3 3>&-); } 3>&2 2>/dev/null
echo $? > %(status)s
""" % {b"started": STARTED.encode(), b"status": f"{run.directory}/status".encode(), b"command": command}
    return base64.b64encode(script) + b"\n"


def start_command(config: Config, run: OneOffRun, *, has_terminal: bool) -> str:
    """Run the command in the application's sandbox, with our standard input and output."""
    sandbox_lines = [line.strip() for line in render_sandbox(config).splitlines()]
    settings = [line for line in sandbox_lines if line and not line.startswith("#")]
    settings += [f"BindsTo={run.lease}.service", f"After={run.lease}.service", "IgnoreSIGPIPE=no"]
    # The staging site's sandbox has an empty /run.
    settings += [f"BindReadOnlyPaths={run.directory}/command", f"BindPaths={run.directory}/status"]
    settings += render_disk_tmp(run.instance, run.token, is_unique=True).splitlines()
    settings += [f"TimeoutStopSec={ceil(config.app.stop_s)}"]
    words = _systemd_run_args(run.unit, "the command of", "--pty" if has_terminal else "--pipe")
    words += [f"--property={setting}" for setting in settings]
    start = join_with_release(run.instance, run.release, words, f". {run.directory}/command")
    # Only the owner of a pipe can open it by a name such as /dev/stdout.
    return f"""for number in 0 1 2; do
    case $(readlink /proc/$$/fd/$number) in
        pipe:*) chown {run.instance.user} /proc/$$/fd/$number ;;
    esac
done
SYSTEMD_ADJUST_TERMINAL_TITLE=0 exec {start}"""


def _systemd_run_args(unit: str, description: str, streams_option: str) -> list[str]:
    naming_options = [f"--unit={unit}", f"--description=Flightmode: {description} `flightmode run`"]
    return ["systemd-run", "--quiet", "--collect", "--wait", streams_option, *naming_options]
