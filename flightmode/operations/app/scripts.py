"""The shell commands with which a deploy changes one machine.  Each may be repeated.  Pure."""

import hashlib
import inspect
import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict
from shlex import join, quote
from typing import Final

from flightmode.config import Config
from flightmode.config.site import get_checked_path, site_of
from flightmode.model.app import (
    CURRENT,
    PROJECT_LINK,
    RECORD,
    RELEASES,
    ROOT,
    RUN,
    USER,
    WEB_UNIT,
    worker_unit,
)
from flightmode.operations.app import health_check, lock_scripts, static_scripts
from flightmode.operations.app.install_scripts import (
    SYSTEM_PYTHON,
    install_packages,
    install_tools,
    prune_pythons,
)
from flightmode.operations.app.lock_scripts import BUILD_UNIT, MIGRATE_UNIT
from flightmode.operations.app.user_shell import wrap_command
from flightmode.project.build_plan import BuildPlan
from flightmode.project.failures import OLD_RUN_SCRIPT
from flightmode.provision.app_commands import INSTALLED
from flightmode.provision.app_units import sandbox
from flightmode.provision.desired import UNITS

ARCHIVES: Final = f"{ROOT}/archives"
"""The source of each release, for a machine that is added later."""
LOG: Final = f"{ROOT}/output.log"
BUILD_S: Final = 1800
STEADY_S: Final = 5.0
"""How long workers must stay up."""
SPARE_MB: Final = 500
"""What a build leaves free, because PostgreSQL may use the same disk."""
_BUILT: Final = f"{ROOT}/built"
"""Has a file for each complete release, which names its Python.  Only root can write here."""
_PREVIOUS: Final = f"{ROOT}/previous"
_PASSED: Final = f"{ROOT}/passed"
_MIGRATED: Final = f"{ROOT}/migrated"
_LAST_PYTHON: Final = f"{_BUILT}/.python"
"""Names the Python of the last build, so that a build that fails need not download it again."""
_CACHE: Final = f"{ROOT}/cache"
_OUTPUT_LINES: Final = 1000
"""Enough to reach the line above a long traceback, which names the migration."""
_FREE_MB: Final = f"$(df -B1M --output=avail {ROOT} | tail -n 1)"


def units_of(config: Config) -> list[str]:
    """Return the web server's unit, and then those of the workers."""
    return [WEB_UNIT, *map(worker_unit, config.app.workers)] if config.app.command else []


def look(config: Config) -> str:
    """Print a line `key value` for each fact."""
    needed = [RUN, *(f"{UNITS}/{each}" for each in units_of(config))] if config.app.command else []
    return f"""echo "now $(date +%s)"
for each in {join(needed)}; do [ -e "$each" ] || echo "missing $each"; done
[ ! -e {CURRENT} ] || echo "current $(basename "$(readlink {CURRENT})")"
for each in {_BUILT}/*; do
    [ ! -f "$each" ] || [ ! -d "{RELEASES}/${{each##*/}}" ] || echo "built ${{each##*/}}"
done
for each in {_PASSED} {_MIGRATED} {RECORD}; do
    [ ! -e "$each" ] || printf '%s %s\\n' "${{each##*/}}" "$(cat "$each")"
done"""


def differing(files: Mapping[str, bytes]) -> tuple[str, bytes]:
    """Return a command and its input.  It prints the paths that have another content."""
    sums = "".join(f"{hashlib.sha256(text).hexdigest()}  {path}\n" for path, text in files.items())
    return "sha256sum --check --quiet 2>/dev/null | cut -d : -f 1", sums.encode()


def save(record: str) -> str:
    """Replace the machine's copy of the record."""
    return f"mkdir -p {ROOT}\n{_write(RECORD, record)}"


def prune(keep: Iterable[str]) -> str:
    """Delete the other releases, unless a process uses them.

    The release before the last switch stays too: a job may be starting from it at this moment.
    """
    return f"""mkdir -p {RELEASES} {ARCHIVES} {_BUILT}
find {ARCHIVES} -name '.coming.*' -mmin +120 -delete
used=$({{
    printf '{RELEASES}/%s\\n' {join(keep)}
    readlink {CURRENT} {_PREVIOUS} /proc/[0-9]*/cwd || :
    cat /proc/[0-9]*/cmdline /proc/[0-9]*/environ | tr '\\0' '\\n'
}} 2>/dev/null | grep -aoE '{RELEASES}/[0-9a-f-]+' | sort -u)
for each in {RELEASES}/* {ARCHIVES}/*; do
    name=${{each##*/}}
    [ -e "$each" ] || continue
    if ! echo "$used" | grep -qxF "{RELEASES}/$name"; then
        rm -f "{_BUILT}/$name" "{ARCHIVES}/$name"
        rm -rf "{RELEASES}/$name"
    fi
done
{prune_pythons(ROOT, _BUILT)}"""


def make_room(keep: Iterable[str], archive_bytes: int) -> str:
    """Prune, and fail unless another release fits.  uv's cache holds its packages once more."""
    return f"""{prune(keep)}
size=$(du -sm {CURRENT}/ 2>/dev/null | cut -f 1)
needed=$((2 * ${{size:-0}} + {4 * archive_bytes // 2**20 + SPARE_MB}))
[ {_FREE_MB} -ge $needed ] || rm -rf {_CACHE}
free=$(({_FREE_MB}))
if [ $free -lt $needed ]; then
    echo "the disk of {ROOT} has $free MB free, and a new release needs $needed MB"
    exit 1
fi"""


def receive(release: str, sha256: str) -> str:
    """Store the archive from standard input, if all of it arrives."""
    return f"""set -e
draft=$(mktemp {ARCHIVES}/.coming.XXXXXX)
trap 'rm -f "$draft"' EXIT
cat > "$draft"
echo "{sha256}  $draft" | sha256sum --check --quiet
chgrp {USER} "$draft"
chmod 640 "$draft"
mv "$draft" {ARCHIVES}/{release}"""


def build(config: Config, release: str, plan: BuildPlan | None = None) -> str:
    """Unpack and build a release as the application's user, and then make it read-only."""
    home = f"{RELEASES}/{release}"
    lines = [f"ReadWritePaths={home} {_CACHE}", f"TimeoutStartSec={BUILD_S}", "Nice=19"]
    lines += ["CPUWeight=10", "IOSchedulingClass=best-effort", "IOSchedulingPriority=7"]
    lines += ["OOMScoreAdjust=1000"]
    script = _render_build(config, release, plan)
    return f"""{_refuse_old_run_script() if plan and plan.directory != "." else ""}
{install_tools(ROOT, plan, config.app.python_mirror)}
echo "$python" > {_LAST_PYTHON}
rm -rf {_BUILT}/{release} {home}
install -d -m 750 -o {USER} -g {USER} {home} {_CACHE}
{_as_user(config, BUILD_UNIT, release, script, lines, f"rm -rf {home}")}
chown -hR root:{USER} {home}
chmod -R u=rwX,g=rX,o= {home}
sync -f {home}
cp {_LAST_PYTHON} {ROOT}/draft
sync {ROOT}/draft
mv {ROOT}/draft {_BUILT}/{release}
sync {_BUILT}"""


def _refuse_old_run_script() -> str:
    """The script of an older Flightmode would start a workspace's member in the wrong directory."""
    return f"grep -qF {PROJECT_LINK} {RUN} || {{ echo {quote(OLD_RUN_SCRIPT)}; exit 1; }}"


def _render_build(config: Config, release: str, plan: BuildPlan | None) -> str:
    return f"""set -e
tar -xzf {ARCHIVES}/{release}
python=$(cat {_LAST_PYTHON})
{install_packages(ROOT, plan)}
(cd -P {quote(f"./{plan.directory if plan else ''}")} && {join(wrap_command(config.app.build))})
# The application can't write its own bytecode.  A file that is no Python 3 does no harm here.
.venv/bin/python -I -m compileall -qq -x '/[.]venv/' . || :"""


def migrate(config: Config, release: str, attempt: str) -> str:
    """Run `app.migrate`.  libpq sends PGOPTIONS, and the proxy sets them on each server."""
    timeout = f"-c lock_timeout={round(config.app.lock_timeout_s * 1000)}"
    script = f"""export PGOPTIONS="${{PGOPTIONS:+$PGOPTIONS }}{timeout}"
exec {join(wrap_command(config.app.migrate))}"""
    run = _as_user(config, MIGRATE_UNIT, release, script, ["TimeoutStartSec=infinity"], ":")
    return f"{run}\n{_write(_MIGRATED, attempt)}"


def _as_user(
    config: Config, unit: str, release: str, script: str, lines: Sequence[str], clean_up: str
) -> str:
    """Run a script in the application's sandbox, and print its last lines if it fails.

    It runs on if the connection breaks.  It is in a file, because systemd would expand each `$` of
    an argument.  `systemd-run` waits for a oneshot unit without `--wait`, which would need D-Bus.
    """
    given = [each.strip() for each in sandbox(config).splitlines()]
    given = [each for each in given if each and not each.startswith("#")]
    given += ["Type=oneshot", f"StandardOutput=append:{LOG}", "StandardError=inherit", *lines]
    file = f"{lock_scripts.RUN}/script"
    words = ["systemd-run", "--quiet", "--collect", f"--unit={unit}"]
    words += [*(f"--property={each}" for each in given), RUN, f"{RELEASES}/{release}", f"sh {file}"]
    return f"""printf '%s\\n' {quote(script)} > {file}
install -m 600 /dev/null {LOG}
if ! said=$({join(words)} 2>&1); then
    free={_FREE_MB}
    {clean_up}
    if [ -s {LOG} ]; then tail -n {_OUTPUT_LINES} {LOG} | cut -c 1-500; else echo "$said"; fi
    [ $free -ge 50 ] || echo "the disk of {ROOT} is full"
    exit 1
fi"""


def switch(config: Config, release: str) -> str:
    """Make the release the current one, restart the units, and check them.

    A worker that this flightmode.toml does not name restarts too, or it would keep its old code.
    """
    return f"""rm -f {_PASSED}
[ ! -L {CURRENT} ] || ln -sfn "$(readlink {CURRENT})" {_PREVIOUS}
ln -sfn {RELEASES}/{release} {CURRENT}.new
mv -T {CURRENT}.new {CURRENT}
sync {ROOT}
{static_scripts.publish_current(ROOT)}
since=$(date +%s)
units=$({INSTALLED})
systemctl reset-failed $units 2>/dev/null || :
# The check says more about a unit that does not start.
systemctl restart $units || :
{check(config, within_s=config.app.start_s, is_steady=True, since="$since")}
{_write(_PASSED, release)}"""


def stop(config: Config) -> str:
    """Leave the machine without a release."""
    return f"systemctl stop {join(units_of(config))}\nrm -f {_PASSED} {CURRENT}\nsync {ROOT}"


def check(
    config: Config,
    *,
    within_s: float,
    is_steady: bool,
    units: Sequence[str] | None = None,
    since: str = "$(($(date +%s) - 60))",
) -> str:
    """Wait until the application is healthy, or exit with `health_check.UNHEALTHY`."""
    site, units = site_of(config), units_of(config) if units is None else units
    wanted = health_check.Check(
        config.entry.port,
        site.host if site else "localhost",
        get_checked_path(config),
        None if config.app.check_path else config.entry.health_status,
        list(units),
        within_s,
        STEADY_S if is_steady and units[1:] else 0.0,
    )
    program = inspect.getsource(health_check)
    return f"{join([SYSTEM_PYTHON, '-I', '-c', program, json.dumps(asdict(wanted))])} {since}"


def _write(path: str, text: str) -> str:
    draft, directory = f"{ROOT}/draft", path.rpartition("/")[0]
    return f"""printf '%s\\n' {quote(text)} > {draft}
sync {draft}
mv {draft} {path}
sync {directory}"""
