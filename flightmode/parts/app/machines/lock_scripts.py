"""The shell commands of the lock that lets one deploy at a time change a machine.  Pure.

The lock belongs to a conductor, or to an SSH connection.  It is free as soon as that connection has closed,
or when its owner has not renewed it for `LEASE_S`.  A step of a killed deploy runs on, so steps have
a second lock.
"""

from typing import Final

from flightmode.model.app.app_paths import AppInstance
from flightmode.program_files import render_program
from flightmode.shell_template import sh

BUSY: Final = 75
LEASE_S: Final = 45
_CONDUCTOR: Final = "order-"


def acquire_lock(at: AppInstance, token: str, who: str) -> str:
    """Take the lock, or print who has it and exit with `BUSY`."""
    return render_program(
        __file__,
        "acquire_lock.sh",
        at=at,
        lease_s=LEASE_S,
        is_superseded=_render_superseded_test(token),
        busy=BUSY,
        token=token,
        who=" ".join(who.split()),
    )


def make_conductor_token(revision: int) -> str:
    """Return the token of a conductor that has begun at this revision of etcd."""
    return f"{_CONDUCTOR}{revision}"


def _render_superseded_test(token: str) -> str:
    """A conductor takes the lock from an earlier one at once, whose further steps are then refused."""
    if not token.startswith(_CONDUCTOR):
        return "false"
    number = f'"${{token#{_CONDUCTOR}}}"'
    return sh(t'{{ [ {number:raw} != "$token" ] && [ {number:raw} -le {token.removeprefix(_CONDUCTOR)} ]; }}')


def renew_lock(at: AppInstance, token: str) -> str:
    """Extend the lease."""
    return _change_lock(at, token, "touch")


def release_lock(at: AppInstance, token: str) -> str:
    """Give the lock up, unless somebody else has it by now."""
    return _change_lock(at, token, "rm")


def find_leftover_step(at: AppInstance) -> str:
    """Print what an earlier deploy has left running, if anything."""
    return f"""for unit in {at.migrate_unit} {at.build_unit} {at.check_unit}; do
    case $(systemctl show --property=ActiveState --value $unit) in
        *activating) echo $unit; exit;;
    esac
done
flock -n {at.deploy_dir}/step true || echo step"""


def wrap_in_lock(at: AppInstance, token: str, script: str) -> str:
    """Run a script only for the lock's owner, and never beside another step."""
    return f"""exec 9>{at.deploy_dir}/step
flock 9
{_check_lock_owner(at, token)} || exit {BUSY}
set -e
umask 022
{script}"""


def _change_lock(at: AppInstance, token: str, program: str) -> str:
    change = f"{_check_lock_owner(at, token)} && {program} {at.lock_owner_file}"
    return sh(t"flock {at.deploy_dir}/taking sh -c {change}")


def _check_lock_owner(at: AppInstance, token: str) -> str:
    return sh(t"grep -qs {f'^{token} '} {at.lock_owner_file}")
