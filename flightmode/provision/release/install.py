"""Installs a release on a host.  The release counts only once it is complete.  Pure.

A run may be interrupted anywhere.  After a lost connection its command keeps running on the host,
and after a power loss a file may exist without its content.  Two operators may also run it at once.
"""

from flightmode.model.hosts.durable_shell import (
    render_durable_move,
    render_durable_write,
    render_flush,
    render_flush_directories,
)
from flightmode.model.hosts.host_process_releases import AGAIN, CURRENT, RELEASES
from flightmode.program_files import render_program
from flightmode.provision.facts.host_facts import COMPLETE
from flightmode.provision.release.binaries_and_platforms import PROGRAMS
from flightmode.provision.release.interpreter import ARCHIVE
from flightmode.provision.release.package_lock import PYTHON
from flightmode.shell_template import sh

_HELD = 75
LOCK = "/run/flightmode-release.lock"
_WAIT_S = 600
COMES_WITHIN_S = 3600
"""The time limit for the upload: 80 MB, to several hosts at once over one slow line.  Without it, a
lost connection could go unnoticed for hours."""


def unpack_command(release: str) -> str:
    """Return a shell command that installs a tar of a Python and wheels, and makes the release the current one.

    The Python is inside the release's directory, so it is installed, kept and removed with the release.
    The command needs no package index, and ignores the host's pip settings, which could offer other wheels.
    A release whose compiled parts do not all run never becomes current.
    The previous release stays.  Older ones are removed, unless something still runs from them, as a
    fence may for years.  A complete release is not installed again.  A damaged current one is
    installed beside itself, because it may be in use.  The command takes the lock only after the
    wheels have arrived, so that nobody waits for a slow line.
    """
    held_message = f"another run has been installing a release for {_WAIT_S} s: {LOCK} is held"
    install_under_lock = sh(t"flock -E {_HELD} -w {_WAIT_S} {LOCK} sh -c {_render_unpack_script(release)}")
    return render_program(
        __file__,
        "receive_wheels.sh",
        releases=RELEASES,
        stale_minutes=2 * COMES_WITHIN_S // 60,
        comes_within_s=COMES_WITHIN_S,
        install_under_lock=install_under_lock,
        held=_HELD,
        held_message=held_message,
    )


def _render_unpack_script(release: str) -> str:
    return render_program(
        __file__,
        "install_wheels.sh",
        complete=COMPLETE,
        releases=RELEASES,
        release=release,
        current=CURRENT,
        again=AGAIN,
        interpreter=ARCHIVE,
        python=PYTHON,
        programs=list(PROGRAMS),
        flush_removed_mark=render_flush_directories('"$1"'),
        flush_home=render_flush('"$home"'),
        mark_as_complete=render_durable_write(":", f'"$home"/{COMPLETE}'),
        flush_command_link=render_flush("/usr/local/bin"),
        make_next_current=render_durable_move(f"{RELEASES}/.next", CURRENT),
    )
