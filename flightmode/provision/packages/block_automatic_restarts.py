"""Keeps needrestart and unattended-upgrades from restarting the cluster.  Pure.

They would restart it on all machines in the same hour, without a switchover.  Every host gets these
files, because either program may be installed later.

The packages' own scripts need no file: they restart only their own units, which are masked.
"""

import os.path
from dataclasses import replace
from typing import Final

from flightmode.config import Config
from flightmode.machine.pending_update_queries import REFRESHING, REPLACED_FILE, STALE
from flightmode.program_files import render_program
from flightmode.provision.desired.desired_state import (
    ETC,
    PUBLIC,
    ROOT_OWNED,
    DesiredFile,
    DesiredHost,
    HostBundle,
    HostRole,
)
from flightmode.provision.desired.update_days import build_update_day_files
from flightmode.provision.packages.proxy_library_steps import render_with_builder

# Both programs read their files in order, and the last one wins.
NEEDRESTART: Final = "/etc/needrestart/conf.d/zz-flightmode.conf"
APT: Final = "/etc/apt/apt.conf.d/zz-flightmode"
AFTER_APT: Final = f"{ETC}/after-apt"

# With `override_rc`, needrestart would still offer these restarts, and print their commands.
_NEEDRESTART = r"""# Made by `flightmode provision`.
# `flightmode upgrade --system` restarts these units safely.
# The application and its workers are left to needrestart.
push @{$nrconf{blacklist_rc}}, qr(^flightmode-(?!app\.service$|worker-));
"""

_APT = f"""// Made by `flightmode provision`.
// `flightmode upgrade --system` reboots one node at a time.
Unattended-Upgrade::Automatic-Reboot "false";
DPkg::Post-Invoke {{ "[ ! -x {AFTER_APT} ] || {AFTER_APT} || true"; }};
// `flightmode status` reports a refresh that has not succeeded.
APT::Update::Pre-Invoke {{ "[ -e {REFRESHING} ] || touch {REFRESHING} 2>/dev/null || true"; }};
APT::Update::Post-Invoke-Success {{ "rm -f {REFRESHING} 2>/dev/null || true"; }};
"""

_POSTGRES_WAITS = """// A running server would load new libraries, which may not fit it.
// `flightmode upgrade --system` installs these packages, and restarts the server.
Unattended-Upgrade::Package-Blacklist { "postgresql-[0-9]+"; };
"""

MAIN_APT: Final = "/etc/apt/apt.conf"
_REBOOT: Final = "Unattended-Upgrade::Automatic-Reboot"
REBOOTS: Final = "aptreboots"
REBOOT_SCRIPT: Final = f"""[ ! -f {MAIN_APT} ] ||
    apt-config -o {_REBOOT}=false -c {MAIN_APT} shell is {_REBOOT}/b |
    sed -n "s/^is='true'/{REBOOTS}/p\""""
"""Prints `REBOOTS` if the one file that apt reads after ours turns the reboots on again."""


def add_auto_update_guards(config: Config, host: DesiredHost, _bundle: HostBundle) -> DesiredHost:
    """Add the files.  This part comes last, because it names the units of all others."""
    apt = _APT + (_POSTGRES_WAITS if host.role is HostRole.DATABASE else "")
    of_the_day = build_update_day_files(config, host.name)
    files = (
        DesiredFile(NEEDRESTART, _NEEDRESTART.encode(), PUBLIC),
        DesiredFile(AFTER_APT, render_post_apt_hook(host).encode(), ROOT_OWNED),
        DesiredFile(APT, apt.encode(), PUBLIC),
        *of_the_day,
    )
    directories = {**host.directories, os.path.dirname(NEEDRESTART): ROOT_OWNED}
    directories |= {os.path.dirname(each.path): ROOT_OWNED for each in of_the_day}
    return replace(host, directories=directories, files=(*host.files, *files))


def render_post_apt_hook(host: DesiredHost) -> str:
    """Render the script that notes which processes of our units still use replaced files.

    Only root can see that.  The steward reads the note, and reports the processes that still run.
    First the script rebuilds the proxy's library, if PostgreSQL has a new minor version.
    """
    services = [unit for unit in host.units if unit.endswith(".service")]
    rebuild = render_with_builder("install", host, 'echo "To try again: flightmode provision"')
    script = render_program(
        __file__,
        "post_apt_hook.sh",
        rebuild=rebuild,
        services=services,
        replaced_file=REPLACED_FILE,
        stale=STALE,
    )
    return f"{script}\n"
