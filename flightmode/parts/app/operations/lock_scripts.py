"""The shell commands of the lock that lets one deploy at a time change a machine.  Pure.

The lock belongs to an SSH connection.  It is free as soon as that has closed, or when its owner has
not renewed it for `LEASE_S`.  A step of a killed deploy runs on, so steps have a second lock.
"""

from shlex import quote
from typing import Final

from flightmode.model.app import Instance

BUSY: Final = 75
LEASE_S: Final = 45


def take(at: Instance, token: str, who: str) -> str:
    """Take the lock, or print who has it and exit with `BUSY`."""
    return f"""set -e
install -d -m 755 {at.deploy_dir}
exec 8>{at.deploy_dir}/taking
flock 8
if [ -s {at.lock_owner} ] && read -r token pid who < {at.lock_owner} && [ -d "/proc/$pid" ] &&
    [ $(($(date +%s) - $(stat -c %Y {at.lock_owner}))) -lt {LEASE_S} ]; then
    printf '%s\\n' "$who"
    exit {BUSY}
fi
pid=$$
while [ "$pid" -gt 1 ] && ! grep -q ^sshd "/proc/$pid/comm"; do
    pid=$(sed -n 's/^PPid:[[:space:]]*//p' "/proc/$pid/status")
done
[ "$pid" -gt 1 ] || pid=1
printf '%s %s %s\\n' {token} "$pid" {quote(" ".join(who.split()))} > {at.lock_owner}"""


def renew(at: Instance, token: str) -> str:
    """Extend the lease."""
    return _change_lock(at, token, "touch")


def release(at: Instance, token: str) -> str:
    """Give the lock up, unless somebody else has it by now."""
    return _change_lock(at, token, "rm")


def leftover(at: Instance) -> str:
    """Print what an earlier deploy has left running, if anything."""
    return f"""for unit in {at.migrate_unit} {at.build_unit}; do
    case $(systemctl show --property=ActiveState --value $unit) in
        *activating) echo $unit; exit;;
    esac
done
flock -n {at.deploy_dir}/step true || echo step"""


def as_step(at: Instance, token: str, script: str) -> str:
    """Run a script only for the lock's owner, and never beside another step."""
    return f"""exec 9>{at.deploy_dir}/step
flock 9
{_is_mine(at, token)} || exit {BUSY}
set -e
umask 022
{script}"""


def _change_lock(at: Instance, token: str, program: str) -> str:
    change = f"{_is_mine(at, token)} && {program} {at.lock_owner}"
    return f"flock {at.deploy_dir}/taking sh -c {quote(change)}"


def _is_mine(at: Instance, token: str) -> str:
    return f"grep -qs '^{token} ' {at.lock_owner}"
