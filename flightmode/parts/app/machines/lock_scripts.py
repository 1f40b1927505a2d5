"""The shell commands of the lock that lets one deploy at a time change a machine.  Pure.

The lock is a file with its owner's token.  It is free when the owner has not renewed it for `LEASE_S`, or as soon as
the owner's SSH connection has closed.  A step of a killed deploy runs on, so each locked step also holds a `flock` on
a second file, for which the next deploy waits.
"""

from typing import Final

from flightmode.model.app.app_paths import AppInstance
from flightmode.program_files import render_program
from flightmode.shell_template import sh

BUSY: Final = 75
"""The exit status of a command that finds another owner."""
LEASE_S: Final = 45
_CONDUCTOR: Final = "order-"


def make_conductor_token(revision: int) -> str:
    """Return the token of a conductor that began at this etcd revision.  A later conductor has a higher number."""
    return f"{_CONDUCTOR}{revision}"


def acquire_lock(instance: AppInstance, token: str, who: str) -> str:
    """Take the lock, or print who has it and exit with `BUSY`."""
    return render_program(
        __file__,
        "acquire_lock.sh",
        at=instance,
        lease_s=LEASE_S,
        is_superseded=_render_superseded_test(token),
        busy=BUSY,
        token=token,
        who=" ".join(who.split()),
    )


def _render_superseded_test(token: str) -> str:
    """Test whether the owner is an earlier conductor.  It loses the lock at once, so its further steps are refused."""
    if not token.startswith(_CONDUCTOR):
        return "false"
    number = f'"${{token#{_CONDUCTOR}}}"'
    return sh(t'{{ [ {number:raw} != "$token" ] && [ {number:raw} -le {token.removeprefix(_CONDUCTOR)} ]; }}')


def renew_lock(instance: AppInstance, token: str) -> str:
    """Extend the lease."""
    return _change_lock(instance, token, "touch")


def release_lock(instance: AppInstance, token: str) -> str:
    """Give the lock up, unless somebody else has it by now."""
    return _change_lock(instance, token, "rm")


def find_leftover_step(instance: AppInstance) -> str:
    """Print what an earlier deploy has left running, if anything."""
    return f"""for unit in {instance.migrate_unit} {instance.build_unit} {instance.check_unit}; do
    case $(systemctl show --property=ActiveState --value $unit) in
        *activating) echo $unit; exit;;
    esac
done
flock -n {instance.deploy_dir}/step true || echo step"""


def wrap_in_lock(instance: AppInstance, token: str, script: str) -> str:
    """Run a script only for the lock's owner, and never at the same time as another step."""
    return f"exec 9>{instance.deploy_dir}/step\nflock 9\n{require_lock(instance, token, script)}"


def require_lock(instance: AppInstance, token: str, script: str) -> str:
    """Run a script only for the lock's owner."""
    return f"""{_check_lock_owner(instance, token)} || exit {BUSY}
set -e
umask 022
{script}"""


def _change_lock(instance: AppInstance, token: str, program: str) -> str:
    change = f"{_check_lock_owner(instance, token)} && {program} {instance.lock_owner_file}"
    return sh(t"flock {instance.deploy_dir}/taking sh -c {change}")


def _check_lock_owner(instance: AppInstance, token: str) -> str:
    return sh(t"grep -qs {f'^{token} '} {instance.lock_owner_file}")
