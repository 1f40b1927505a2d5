"""Shell commands that install Debian packages, even while another apt is running.  Pure."""

from collections.abc import Sequence

from flightmode.model.hosts.durable_shell import render_flush
from flightmode.shell_template import sh


def install_command(packages: Sequence[str]) -> str:
    """Return a shell command that installs the packages.

    It copes with an interrupted run, which may have left dpkg half done or still working.
    """
    return locked_apt_command(UPDATE, sh(t"install -q -y --no-install-recommends {list(packages)}"))


UPDATE = "update -q"
"""The verb that updates the package lists, for `locked_apt_command`."""
OPTIONS = "-o DPkg::Lock::Timeout=300 -o Dpkg::Options::=--force-confold"
"""Makes apt-get wait for dpkg's lock, and keep existing configuration files."""


_FIRST_BOOT = (
    "[ ! -d /run/cloud-init ] || [ -e /run/cloud-init/result.json ] || "
    "timeout 240 cloud-init status --wait >/dev/null 2>&1 || true"
)
"""At a machine's first boot, cloud-init may still be writing apt's sources, or upgrading."""

_REPAIR = f"apt-get {OPTIONS} -q -y --fix-broken --no-remove --no-install-recommends install"
_HALF_UNPACKED = r"""dpkg-query -W -f "\${db:Status-Abbrev} \${binary:Package}\n" | sed -nE "s/^i(H.|.R) //p" """
_FINISH_INSTALLATION = (
    f'half=$({_HALF_UNPACKED}); if ! dpkg --configure -a || [ -n "$half" ]; then '
    f"{_REPAIR} || true; {_REPAIR} --reinstall $half; fi"
)
"""A power cut can leave a package without those that it needs, or half unpacked, which apt takes for installed.
The first repair may fail because of such a half."""


def locked_apt_command(*verbs: str) -> str:
    """Return a shell command that runs apt-get with each verb in turn, under a lock."""
    commands = (f"apt-get {OPTIONS} {each}" for each in verbs)
    return render_with_dpkg_lock("; ".join(render_update_retry(each) if UPDATE in each else each for each in commands))


def render_update_retry(update: str) -> str:
    """Repeat an update for a minute, because the lock on the lists has no time-out of its own."""
    retry = f"n=0; until {update}; do n=$((n+1)); [ $n -lt 12 ] || exit 1; sleep 5; done"
    # apt does not flush its lists, and the repair of a cut installation needs them.
    return f"{retry}; {render_flush('/var/lib/apt')}"


def render_with_dpkg_lock(script: str) -> str:
    """Return a shell command that runs a script with apt-get in it, once dpkg is free and whole."""
    first = "set -e; export DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1"
    # dpkg does not wait for its lock, which Debian's own upgrades may hold for minutes; apt does.
    unlocked = f"apt-get {OPTIONS} -q -y install >/dev/null 2>&1 || true"
    whole = "; ".join((first, _FIRST_BOOT, unlocked, _FINISH_INSTALLATION, script))
    return sh(t"flock -w 600 /run/flightmode-packages.lock sh -c {whole}")
