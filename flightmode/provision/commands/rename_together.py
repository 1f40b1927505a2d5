"""Renders the command that replaces files which only work together, such as a key and its certificate.  Pure.

A power cut may come between two renames.  So the renames are first written into a unit, which finishes them early in
the next boot.  The unit deletes itself, and needs only the shell, so the host may run any release.
"""

import os.path
from collections.abc import Sequence
from shlex import join
from typing import Final

from flightmode.model.hosts.durable_shell import render_durable_move, render_durable_write, render_flush_directories
from flightmode.provision.desired.desired_state import UNITS
from flightmode.provision.desired.systemd_units import quote_argument
from flightmode.shell_template import sh

_NAME: Final = "flightmode-renames.service"
_WANTS: Final = f"{UNITS}/sysinit.target.wants"
RENAMES_UNIT: Final = f"{UNITS}/{_NAME}"
RENAMES_FILES: Final = (RENAMES_UNIT, f"{RENAMES_UNIT}~", f"{_WANTS}/{_NAME}")
"""What a cut may leave."""
FINISH_RENAMES: Final = f"""[ ! -e {RENAMES_UNIT} ] || sh -c "$(sed -n 's/^# //p' {RENAMES_UNIT})" """.strip()
"""Does what the next boot would, after a shell was killed.  The unit's comment has the script without escapes."""
_REMOVE_UNIT: Final = sh(t"rm -f {RENAMES_FILES} && {render_flush_directories(f'{UNITS} {_WANTS}'):raw}")


def locate_draft(path: str) -> str:
    """Return where a file's next content waits."""
    return f"{path}.flightmode-draft"


def render_quiet_rename(target: str, digest: str, stamp: str = "") -> str:
    """Replace only the inspected file.  The services may have read another run's, and would keep its settings."""
    draft = locate_draft(target)
    move = render_durable_move(sh(t"{draft}"), sh(t"{target}"))
    if stamp:
        # Before, because the run may be cut off.  After, because a service may have started in between.
        move = sh(t"touch {stamp} && {move:raw} && touch {stamp}")
    return sh(t"""[ "$(sha256sum < {target})" = {f"{digest}  -"} ] ||
    {{ rm -f {draft}; echo 'somebody else has changed it during this run' >&2; exit 1; }}
touch -r {target} {draft} && {move:raw}""")


def render_renames(paths: Sequence[str]) -> str:
    """Render the command that puts the drafts of these paths in place.  They must be on the disk already.

    A service's user may own a file's directory, but none above it.  Root opens no file there.
    """
    commands = (
        f"mkdir -p {_WANTS}",
        f"ln -sfT {RENAMES_UNIT} {_WANTS}/{_NAME}",
        render_flush_directories(_WANTS),
        render_durable_write(sh(t"printf %s {render_renames_unit(paths)}"), RENAMES_UNIT),
        _render_moves(paths),
        _REMOVE_UNIT,
    )
    return f"({' && '.join(commands)})"


def render_renames_unit(paths: Sequence[str]) -> str:
    """Render the unit that renames the remaining drafts, before any ordinary service or socket starts.

    A failed command leaves the unit without a boot.  So it renames nothing if one of the files was written after it.
    """
    later = join(("find", *paths, *map(locate_draft, paths), "-maxdepth", "0", "-newer", RENAMES_UNIT))
    moves = "".join(sh(t"[ ! -e {locate_draft(path)} ] || {_render_moves([path]):raw} || exit 1; ") for path in paths)
    script = f"if ! {later} 2>/dev/null | grep -q .; then {moves}fi; {_REMOVE_UNIT}"
    return f"""# {script}
[Unit]
Description=Flightmode: finishes an interrupted change of files
DefaultDependencies=no
After=local-fs.target systemd-remount-fs.service
Before=sysinit.target
ConditionPathExists={RENAMES_UNIT}

[Service]
Type=oneshot
RemainAfterExit=yes
TimeoutStartSec=60
ExecStart=/bin/sh -c {quote_argument(script)}
"""


def _render_moves(paths: Sequence[str]) -> str:
    """No flush comes between the renames, because a running etcd reads its pair at each handshake."""
    moves = (sh(t"mv -fT {locate_draft(path)} {path}") for path in paths)
    directories = join(dict.fromkeys(map(os.path.dirname, paths)))
    return f"({' && '.join(moves)} && {render_flush_directories(directories)})"
