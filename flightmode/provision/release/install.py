"""Installs a release on a host.  The release counts only once it is complete.  Pure.

A run may be interrupted anywhere.  After a lost connection its command keeps running on the host,
and after a power loss a file may exist without its content.  Two operators may also run it at once.
"""

import shlex

from flightmode.model.hosts.durable_shell import render_durable_move, render_durable_write, render_flush
from flightmode.model.hosts.host_process_releases import AGAIN, CURRENT, RELEASES
from flightmode.provision.facts.host_facts import COMPLETE

_HELD = 75
LOCK = "/run/flightmode-release.lock"
_WAIT_S = 600
COMES_WITHIN_S = 3600
"""The time limit for the upload: 45 MB, to several hosts at once over one slow line.  Without it, a
lost connection could go unnoticed for hours."""


def unpack_command(release: str) -> str:
    """Return a shell command that installs a tar of wheels, and makes the release the current one.

    It needs no package index, and ignores the host's pip settings, which could offer other wheels.
    A release whose compiled parts do not all run never becomes current.
    The previous release stays.  Older ones are removed, unless something still runs from them, as a
    fence may for years.  A complete release is not installed again.  A damaged current one is
    installed beside itself, because it may be in use.  The command takes the lock only after the
    wheels have arrived, so that nobody waits for a slow line.
    """
    told = f"another run has been installing a release for {_WAIT_S} s: {LOCK} is held"
    taken = f"flock -E {_HELD} -w {_WAIT_S} {LOCK} sh -c {shlex.quote(_render_unpack_script(release))}"
    return f"""mkdir -p {RELEASES}
find {RELEASES} -maxdepth 1 -name '.coming.*' -mmin +{2 * COMES_WITHIN_S // 60} -exec rm -rf {{}} +
wheels=$(mktemp -d {RELEASES}/.coming.XXXXXX) || exit 1
trap 'rm -rf "$wheels"' EXIT
if ! timeout {COMES_WITHIN_S} tar -x -C "$wheels"; then
    echo "the wheels did not arrive complete within {COMES_WITHIN_S} s" >&2
    exit 1
fi
{taken} "$wheels"
status=$?
[ $status -ne {_HELD} ] || echo {shlex.quote(told)} >&2
exit $status"""


def _render_unpack_script(release: str) -> str:
    return f"""set -e
whole() {{
    [ -e "$1/{COMPLETE}" ] && "$1/bin/python3" -I -c "import flightmode" 2>/dev/null
}}
home={RELEASES}/{release}
now=$(readlink {CURRENT} || true)
if [ "$now" = "$home" ] || [ "$now" = "$home{AGAIN}" ]; then
    ! whole "$now" || exit 0
    [ "$now" != "$home" ] || home="$home{AGAIN}"
fi
if ! whole "$home"; then
    rm -rf "$home"
    python3 -m venv "$home"
    PIP_CONFIG_FILE=/dev/null "$home/bin/pip" install --isolated --quiet --no-index \\
        --no-cache-dir --disable-pip-version-check --pre --find-links "$0" flightmode
    "$home/bin/python3" -I -c "import flightmode._native"
    "$home/bin/flightmode-fence" --version >/dev/null
    "$home/bin/flightmode-wal" --help >/dev/null
    {render_flush('"$home"')}
    {render_durable_write(":", f'"$home"/{COMPLETE}')}
fi
# The switch comes last: nothing repeats this script after it.
ln -sfn {CURRENT}/bin/flightmode /usr/local/bin/flightmode
{render_flush("/usr/local/bin")}
ln -sfn "$home" {RELEASES}/.next
{render_durable_move(f"{RELEASES}/.next", CURRENT)}
used=$(cat /proc/[0-9]*/cmdline /proc/[0-9]*/maps 2>/dev/null | tr '\\0' '\\n' |
    grep -aoE '{RELEASES}/[^/ ]+' | sort -u)
for each in {RELEASES}/*; do
    [ -L "$each" ] || [ "$each" = "$home" ] || [ "$each" = "$now" ] ||
        [ ! -e "$each/bin/python3" ] || echo "$used" | grep -qxF "$each" || rm -rf "$each" || :
done
"""
