"""The shell commands with which a deploy changes one machine.  Each may be repeated.  Pure."""

import base64
import io
import json
import zipfile
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict
from pathlib import Path
from shlex import join
from typing import Final

from flightmode.config import Config
from flightmode.config.derived.derive_entry_site import health_check_path, site_of
from flightmode.model.app.app_paths import PRODUCTION, AppInstance
from flightmode.model.hosts.durable_shell import (
    render_close_cache,
    render_durable_move,
    render_durable_write,
    render_flush,
    render_open_cache,
)
from flightmode.model.web.nginx_paths import SERVED, STATIC
from flightmode.parts.app.images.image_access import ALLOW_NAMESPACES, prepare_for_image, prepare_for_source
from flightmode.parts.app.operations import health_check, lock_scripts, static_store
from flightmode.parts.app.operations.build_command_wrapper import wrap_command
from flightmode.parts.app.operations.install_scripts import (
    ask_for_wheels,
    compile_modules,
    install_packages,
    install_tools,
    install_uv_and_git,
    prune_pythons,
)
from flightmode.parts.app.project.build_plan import BuildPlan
from flightmode.parts.app.provision.temporary_files import render_disk_tmp
from flightmode.parts.app.provision.unit_change_commands import restart_units_command
from flightmode.parts.app.provision.units import render_sandbox
from flightmode.parts.app.provision.worker_commands import INSPECT_WORKERS, LIST_STILL_FINISHING, RESUME_WORKERS
from flightmode.parts.app.release_probe import main
from flightmode.parts.app.release_probe.facts import ANSWER_BYTES, ReleaseProbeRequest
from flightmode.program_files import render_program
from flightmode.provision.desired.desired_state import UNITS
from flightmode.remote.system_python import module_source_argv
from flightmode.shell_template import sh

BUILD_S: Final = 1800
BUILD_LIMITS: Final = (
    *(f"TimeoutStartSec={BUILD_S}", "Nice=19", "CPUWeight=10", "OOMScoreAdjust=1000"),
    *("IOSchedulingClass=best-effort", "IOSchedulingPriority=7"),
)
STEADY_S: Final = 5.0
"""How long workers must stay up."""
_CACHE_MB: Final = 2048
SPARE_MB: Final = 500
"""What a build leaves free, because PostgreSQL may use the same disk."""
_OUTPUT_LINES: Final = 1000
"""Enough to reach the line above a long traceback, which names the migration."""


def list_app_units(config: Config) -> list[str]:
    """Return the web server's unit, and then those of the workers."""
    at = config.app.instance
    return [at.web_unit, *map(at.worker_unit_name, config.app.workers)] if config.app.command else []


def inspect_machine(config: Config) -> str:
    """Print a line `key value` for each fact."""
    at = config.app.instance
    units = [f"{UNITS}/{each}" for each in list_app_units(config)]
    needed = [at.run_script, *units] if config.app.command else []
    inspect_workers = INSPECT_WORKERS if at == PRODUCTION else ""
    return render_program(__file__, "inspect_machine.sh", needed=needed, at=at, inspect_workers=inspect_workers)


def hash_archives(at: AppInstance) -> str:
    """Print a line `digest  release` for each archive."""
    return f"cd {at.archives_dir} && sha256sum -- *"


def compare_digests(digests: Mapping[str, str]) -> str:
    """Print the paths whose content has another SHA-256."""
    lines = [f"{digest}  {path}" for path, digest in digests.items()]
    return sh(t"printf '%s\\n' {lines} | sha256sum --check --quiet 2>/dev/null | cut -d : -f 1")


def save_record(at: AppInstance, record: str) -> str:
    """Replace the machine's copy of the record."""
    return f"mkdir -p {at.root}\n{_write_atomically(at, at.deploy_record_file, record)}"


def prune_releases(at: AppInstance, keep: Iterable[str]) -> str:
    """Delete the other releases, unless a process uses them.

    The release before the last switch stays too: a job may be starting from it at this moment.
    """
    return render_program(
        __file__,
        "prune_releases.sh",
        at=at,
        keep=list(keep),
        prune_pythons=prune_pythons(at.root, at.built_markers_dir),
    )


def free_disk_space(at: AppInstance, keep: Iterable[str], archive_bytes: int) -> str:
    """Prune, and fail unless another release fits.  uv's cache holds its packages once more.

    uv keeps each version that it has ever installed, so the cache starts over when it has outgrown the release.
    """
    return render_program(
        __file__,
        "free_disk_space.sh",
        prune_releases=prune_releases(at, keep),
        at=at,
        extra_mb=4 * archive_bytes // 2**20 + SPARE_MB,
        cache_mb=_CACHE_MB,
        free_mb=_measure_free_mb(at),
    )


def receive_file(at: AppInstance, directory: str, name: str, sha256: str) -> str:
    """Store an archive or a chunk from standard input, if all of it arrives."""
    return sh(t"""set -e
draft=$(mktemp {at.archives_dir}/.coming.XXXXXX)
trap 'rm -f "$draft"' EXIT
cat > "$draft"
echo {sha256}"  $draft" | sha256sum --check --quiet
chgrp {at.user} "$draft"
chmod 640 "$draft"
{render_durable_move('"$draft"', sh(t"{directory}/{name}")):raw}""")


def build_release(config: Config, release: str, plan: BuildPlan | None = None) -> str:
    """Unpack and build a release as the application's user, and then make it read-only."""
    at = config.app.instance
    home = f"{at.releases_dir}/{release}"
    lines = [f"ReadWritePaths={home} {at.cache_dir}", *BUILD_LIMITS]
    script = _render_build(config, release, plan)
    # If the application's own code has failed, the probe can say what it lacks.  The next deploy prunes the folder.
    clean_up = sh(t'if [ "$free" -lt {SPARE_MB} ] || ! grep -q ^Traceback {at.log_file}; then rm -rf {home}; fi')
    return render_program(
        __file__,
        "build_release.sh",
        install_tools=install_tools(at, plan, config.app.python_mirror),
        at=at,
        release=release,
        home=home,
        open_cache=render_open_cache(at.cache_dir),
        build_in_sandbox=run_in_sandbox(config, at.build_unit, release, script, lines, clean_up),
        flush_home=render_flush(sh(t"{home}")),
        close_cache=render_close_cache(at.cache_dir),
        mark_as_built=render_durable_write(
            f"cat {at.last_python_file}", sh(t"{at.built_markers_dir}/{release}"), f"{at.root}/draft"
        ),
    )


def survey_wheels(config: Config, release: str, plan: BuildPlan) -> str:
    """Ask uv which Pythons fit the release's packages.

    The answer is the last line of the check's log, because the user still needs the log of a failed build.
    """
    at = config.app.instance
    script = ask_for_wheels(at.root, plan, f"{at.archives_dir}/{release}")
    return f"""{install_uv_and_git(at, plan)}
{render_open_cache(at.cache_dir)}
install -d -m 750 -o {at.user} -g {at.user} {at.cache_dir}
{run_in_sandbox(config, at.check_unit, ".", script, [f"ReadWritePaths={at.cache_dir}", *BUILD_LIMITS], ":")}"""


def _render_build(config: Config, release: str, plan: BuildPlan | None) -> str:
    at = config.app.instance
    return render_program(
        __file__,
        "build_in_sandbox.sh",
        at=at,
        release=release,
        install_packages=install_packages(at.root, plan),
        compile_packages=compile_modules("$earlier", ".venv"),
        project=f"./{plan.directory if plan else ''}",
        build_command=wrap_command(config.app.build),
        compile_project=compile_modules("$earlier", "."),
    )


def distrust_builds(at: AppInstance) -> str:
    """Let no later build use anything that an earlier one has made.  It fails while a step runs."""
    return render_program(
        __file__,
        "distrust_builds.sh",
        at=at,
        find_leftover_step=lock_scripts.find_leftover_step(at),
        flush_root=render_flush(at.root),
        list_as_distrusted=render_durable_write(f"ls {at.releases_dir}", at.distrusted_releases_file),
    )


def run_migration(config: Config, release: str, attempt: str) -> str:
    """Run `app.migrate`.  libpq sends PGOPTIONS, and the proxy sets them on each server."""
    at = config.app.instance
    timeout = f"-c lock_timeout={round(config.app.lock_timeout_s * 1000)}"
    script = sh(t"""export PGOPTIONS="${{PGOPTIONS:+$PGOPTIONS }}{timeout:raw}"
[ -z "${{FLIGHTMODE_ENTER_IMAGE-}}" ] || exec "$FLIGHTMODE_ENTER_IMAGE" migrate {config.app.migrate}
exec {wrap_command(config.app.migrate)}""")
    run = run_in_sandbox(config, at.migrate_unit, release, script, ["TimeoutStartSec=infinity"], ":")
    return f"{run}\n{_write_atomically(at, at.migrated_marker, attempt)}"


def pack_probe() -> bytes:
    """Return the probe as one file that Python can run."""
    packed = io.BytesIO()
    with zipfile.ZipFile(packed, "w", zipfile.ZIP_DEFLATED) as files:
        files.writestr("__main__.py", "from flightmode_probe.main import main\nmain()\n")
        for path in sorted(Path(main.__file__).parent.glob("*.py")):
            files.writestr(f"flightmode_probe/{path.name}", path.read_bytes())
    return packed.getvalue()


def run_probe(
    config: Config, release: str, probe: bytes, request: ReleaseProbeRequest, *, environment_file: str = ""
) -> str:
    """Run the packed `release_probe/` in the application's sandbox, and print its answer."""
    at = config.app.instance
    file = f"{at.deploy_dir}/probe.pyz"
    python = '${FLIGHTMODE_ENTER_IMAGE:+"$FLIGHTMODE_ENTER_IMAGE"} python'
    start = sh(t"exec {python:raw} {[file, json.dumps(asdict(request))]}")
    # The probe starts its last load within `load_s`.  If memory runs out, it dies before the running application.
    limits = [f"TimeoutStartSec={round(2 * request.load_s) + 10}", "OOMScoreAdjust=1000"]
    return f"""echo {base64.b64encode(probe).decode()} | base64 -d > {file}
{run_in_sandbox(config, at.check_unit, release, start, limits, ":", environment_file=environment_file)}
tail -c {ANSWER_BYTES} {at.check_log_file}"""


def run_in_sandbox(
    config: Config,
    unit: str,
    release: str,
    script: str,
    lines: Sequence[str],
    clean_up: str,
    *,
    environment_file: str = "",
) -> str:
    """Run a script in the application's sandbox, and print its last lines if it fails.

    It runs on if the connection breaks.  It is in a file, because systemd would expand each `$` of
    an argument.  `systemd-run` waits for a oneshot unit without `--wait`, which would need D-Bus.
    """
    at = config.app.instance
    log = at.check_log_file if unit == at.check_unit else at.log_file
    given = [each.strip() for each in render_sandbox(config, environment_file).splitlines()]
    given = [each for each in given if each and not each.startswith("#")]
    given += render_disk_tmp(at, unit.removesuffix(".service")).splitlines()
    given += ["Type=oneshot", f"StandardOutput=append:{log}", "StandardError=inherit", *lines]
    file = f"{at.deploy_dir}/script"
    words = ["systemd-run", "--quiet", "--collect", f"--unit={unit}"]
    words += [f"--property={each}" for each in given]
    return render_program(
        __file__,
        "run_in_sandbox.sh",
        script=script,
        file=file,
        log=log,
        systemd_run=join_with_release(at, release, words, f"sh {file}"),
        free_mb=_measure_free_mb(at),
        clean_up=clean_up,
        print_log_excerpt=render_log_excerpt(log),
        at=at,
    )


def join_with_release(at: AppInstance, release: str, systemd_run: Sequence[str], own_command: str) -> str:
    """Complete the words of `systemd-run`, so that it runs a command of Flightmode in a release of either kind."""
    for_image = t'"$([ -f {at.images_dir}/{release} ] && echo {ALLOW_NAMESPACES:raw} || echo RestrictNamespaces=yes)"'
    start = [at.run_script, f"{at.releases_dir}/{release}", own_command, "own"]
    return sh(t"{list(systemd_run)} --property={for_image} {start}")


def switch_release(config: Config, release: str, *, keeps_paused: bool = False) -> str:
    """Make the release the current one, restart the units, and check them."""
    at = config.app.instance
    return render_program(
        __file__,
        "switch_release.sh",
        at=at,
        release=release,
        prepare_for_image=prepare_for_image(at),
        prepare_for_source=prepare_for_source(at),
        replace_current_link=render_durable_move(f"{at.current_link}.new", at.current_link),
        publish_static_files=publish_static_files(at.root),
        resume_workers=RESUME_WORKERS if at == PRODUCTION and not keeps_paused else "",
        restart_units=restart_units_command(at),
        list_still_finishing=LIST_STILL_FINISHING if at == PRODUCTION else "",
        check_health=check_health(
            config, within_s=config.app.start_s, is_steady=True, since="$since", checks_assets=True
        ),
        mark_as_passed=_write_atomically(at, at.passed_marker, release),
    )


def stop_app(config: Config) -> str:
    """Leave the machine without a release."""
    at = config.app.instance
    return sh(t"""systemctl stop {list_app_units(config)}
rm -f {at.passed_marker} {at.current_link}
{render_flush(at.root):raw}""")


def check_health(
    config: Config,
    *,
    within_s: float,
    is_steady: bool,
    units: Sequence[str] | None = None,
    since: str = "$(($(date +%s) - 60))",
    checks_assets: bool = False,
) -> str:
    """Wait until the application is healthy, or exit with `health_check.UNHEALTHY`."""
    site, units = site_of(config), list_app_units(config) if units is None else units
    wanted = health_check.AppHealthCheck(
        config.entry.port,
        site.host if site else "localhost",
        health_check_path(config),
        None if config.app.check_path else config.entry.health_status,
        list(units),
        within_s,
        STEADY_S if is_steady and units[1:] else 0.0,
        # Without an entry, a web server of the user's may have the files.
        checks_assets=checks_assets and site is not None,
        static_tree=f"{config.app.instance.root}/{STATIC}/{SERVED}",
        static_prefixes=list(config.app.static),
    )
    return sh(t"{[*module_source_argv(health_check), json.dumps(asdict(wanted))]} {since:raw}")


def render_log_excerpt(log: str) -> str:
    """Print the last lines, and earlier failures of packages.  Poetry builds the other packages after those."""
    earlier = f"head -n -{_OUTPUT_LINES} {log} | grep -aE -m 20 'PEP517 build of|pip wheel .*--use-pep517' || :"
    return f"{{ {earlier}; tail -n {_OUTPUT_LINES} {log}; }} | cut -c 1-500"


def _measure_free_mb(at: AppInstance) -> str:
    return f"$(df -B1M --output=avail {at.root} | tail -n 1)"


def _write_atomically(at: AppInstance, path: str, text: str) -> str:
    return render_durable_write(sh(t"printf '%s\\n' {text}"), path, f"{at.root}/draft")


def call_static_store(root: str, *words: str) -> str:
    """Run one verb of `static_store.py` for the application in `root`."""
    return join([*module_source_argv(static_store), f"{root}/{STATIC}", *words])


def publish_static_files(root: str) -> str:
    """Let the files of the release that has just become current win over those of the others."""
    return f"[ ! -e {root}/{STATIC}/{static_store.CATALOG} ] || {call_static_store(root, 'publish')}"


def check_static_setting(root: str, setting: str) -> str:
    """Succeed if the newest release of the catalog was collected with this setting."""
    return sh(t"head -c 300 {root}/{STATIC}/{static_store.CATALOG} | grep -qF {setting}")
