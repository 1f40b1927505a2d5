"""The staging site's units and files, and the shell commands that install them and test the login.  Pure."""

from collections.abc import Mapping
from shlex import join
from typing import Final

from flightmode.config import Config
from flightmode.config.derived.cache_eviction import choose_eviction
from flightmode.config.derived.derive_staging_config import derive_staging_config
from flightmode.config.derived.derived_values import jobs_of
from flightmode.model.app.app_paths import STAGING
from flightmode.model.hosts.durable_shell import render_flush
from flightmode.model.hosts.host_process_releases import RELEASE_PYTHON, release_python_argv
from flightmode.parts.app.deploy.staging.provision import LIST_UNITS, REMOVE_UNITS
from flightmode.parts.app.machines.image_access import render_image_programs
from flightmode.parts.app.machines.provision.environment import render_environment_file
from flightmode.parts.app.machines.provision.staging_site_isolation import (
    CACHE_UNIT,
    COPY_RULE,
    FIREWALL_UNIT,
    MEMORY_PERCENT,
    RULES,
    render_copy_rule,
)
from flightmode.parts.app.machines.provision.units import render_app_units, render_run_script, render_sandbox
from flightmode.provision.desired.desired_state import PUBLIC, UNITS, DesiredFile, Ownership
from flightmode.provision.desired.systemd_units import quote_argument
from flightmode.shell_template import sh
from flightmode.store import codec

_LOG_IN: Final = """import os, sys, psycopg
try:
    psycopg.connect(os.environ["DATABASE_URL"], connect_timeout=10).close()
except psycopg.Error as failure:
    sys.exit(str(failure))"""
"""A program for Flightmode's own Python, which has psycopg."""

IS_PROVISIONED: Final = f"test -e {RULES} -a -e {UNITS}/{STAGING.slice} -a -e {UNITS}/{FIREWALL_UNIT}"
LIST_OWN_UNITS: Final = f"{LIST_UNITS} | sed /^{FIREWALL_UNIT}/d"

RESET: Final = f"""rm -f {STAGING.environment_file}
units=$({LIST_OWN_UNITS})
{REMOVE_UNITS}
rm -f {STAGING.current_link} {STAGING.deploy_record_file} {STAGING.passed_marker} {STAGING.migrated_marker}"""
"""Stops the site and forgets its deploys, so that the next one migrates.  The builds stay."""

LOAD: Final = f"""systemctl daemon-reload
systemctl enable --quiet $({LIST_UNITS})
{render_flush(f"{UNITS} /opt")}
systemctl restart {FIREWALL_UNIT}"""
"""Enables the new units, and loads the firewall rule for the copy."""


def derive_site_config(config: Config) -> Config:
    """Return the site's settings, in which each of its jobs is a worker that waits for its time."""
    site = derive_staging_config(config)
    program = release_python_argv("-I", "-m", "flightmode.daemon.staging_job")
    jobs = {f"job.{job.name}": join((*program, codec.dump(job).decode())) for job in jobs_of(site)}
    app = site.app.model_copy(update={"workers": site.app.workers | jobs})
    return site.model_copy(update={"app": app})


def list_site_files(config: Config, variables: Mapping[str, str], copy_address: tuple[str, int]) -> list[DesiredFile]:
    """Return the site's files.  The environment is the last one: if it exists, the others are complete."""
    site = derive_site_config(config)
    units = render_app_units(site)
    if config.cache.memory_mb is not None:
        units[CACHE_UNIT] = _render_cache_unit(site, config.app.staging.cache_port)
    programs = {STAGING.run_script: render_run_script(MEMORY_PERCENT), **render_image_programs(STAGING)}
    return [
        *(DesiredFile(path, text.encode(), Ownership(0o755, "root:root")) for path, text in programs.items()),
        DesiredFile(COPY_RULE, render_copy_rule(*copy_address).encode(), PUBLIC),
        *(DesiredFile(f"{UNITS}/{name}", text.encode(), PUBLIC) for name, text in units.items()),
        DesiredFile(STAGING.environment_file, render_environment_file(variables), Ownership(0o600, "root:root")),
    ]


def render_cache_command(site: Config, port: int, python: str = RELEASE_PYTHON) -> str:
    """Render the command of the site's cache.  It saves nothing, and our evictor spares its queues."""
    evict = f"{python} -I -m flightmode.daemon.staging_cache {port} {choose_eviction(site)}"
    options = f"--bind 127.0.0.1 --port {port} --maxmemory 32mb --maxmemory-policy noeviction"
    server = f"/usr/bin/{site.cache.server}-server {options} --save ''"
    return f"while sleep 1 && kill -0 $$; do {evict}; done & exec {server}"


def _render_cache_unit(site: Config, port: int) -> str:
    return f"""[Unit]
Description=Flightmode: your staging site's cache
StartLimitIntervalSec=0

[Service]
ExecStart=/bin/sh -c {quote_argument(render_cache_command(site, port))}
Restart=always
RestartSec=1
{render_sandbox(site)}
[Install]
WantedBy=multi-user.target
"""


def log_in_to_copy(site: Config) -> str:
    """Start what a migration needs, and log in to the copy from within the site's sandbox."""
    start_cache = "" if site.cache.memory_mb is None else f"systemctl start {CACHE_UNIT}\n"
    log = f"{STAGING.root}/login.log"
    settings = [line for line in render_sandbox(site).splitlines() if line and not line.startswith("#")]
    settings += ["Type=oneshot", f"StandardError=append:{log}"]
    words = ["systemd-run", "--quiet", "--collect", *(f"--property={setting}" for setting in settings)]
    return sh(t"""systemctl start {FIREWALL_UNIT}
{start_cache:raw}install -m 600 /dev/null {log}
{words} {RELEASE_PYTHON:raw} -I -c {_LOG_IN} 2>/dev/null || {{ tail -n 5 {log}; exit 1; }}""")
