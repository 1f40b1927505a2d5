"""Renders the shell scripts that the product sends to hosts.  Nothing here runs them."""

import asyncio
import base64
import re
from collections.abc import Iterable, Iterator
from dataclasses import replace
from pathlib import Path
from unittest.mock import AsyncMock, Mock

from flightmode.backups.pgbackrest import files, second_storage
from flightmode.config import Config, parse_config
from flightmode.config.derived.derive_staging_config import derive_staging_config
from flightmode.daemon.cache import build_respawn_argv
from flightmode.machine.update_turn import IS_AUTOMATIC
from flightmode.operations.checks import missing_locales
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.logs import sources
from flightmode.operations.nodes import uninstall_cluster
from flightmode.operations.rollout import initial_os_updates, rolling_update
from flightmode.parts.app.deploy.migration_steps import (
    ChangeHold,
    GrantHold,
    ReadMigrationEvents,
    StopTasks,
    run_migration,
)
from flightmode.parts.app.deploy.provision import settings_scripts as app_commands
from flightmode.parts.app.deploy.provision.removal import plan_app_removal
from flightmode.parts.app.deploy.run import scripts as one_off_scripts
from flightmode.parts.app.deploy.staging import site_files
from flightmode.parts.app.deploy.steps import stop_app, switch_release
from flightmode.parts.app.machines import disk_scripts, lock_scripts
from flightmode.parts.app.machines.image_access import render_prepare_script
from flightmode.parts.app.machines.steps import HashArchives, Inspect, SaveRecord
from flightmode.parts.app.machines.unit_scripts import check_health
from flightmode.parts.app.project.rules.build_plan import BuildPlan, PackageInstaller
from flightmode.parts.app.project.rules.python_version import PythonRange
from flightmode.parts.app.release.check.probe.facts import ReleaseProbeRequest
from flightmode.parts.app.release.check.steps import run_probe
from flightmode.parts.app.release.image import steps as image_scripts
from flightmode.parts.app.release.source import install_scripts
from flightmode.parts.app.release.source.steps import Build, ListPythons, SurveyWheels, distrust_builds
from flightmode.parts.drills.disaster import provision_steps, spare_checks
from flightmode.parts.entry.drain.leaving_machines import _LOOK
from flightmode.parts.entry.haproxy.provision.nginx_unit import render_nginx_unit
from flightmode.parts.entry.provision.plan import plan_entry_removal
from flightmode.parts.history.bundle.collect_logs import CollectedLogs, read_secrets_and_logs
from flightmode.postgres.proxy_library.trial_login import TRIAL_SCRIPT
from flightmode.postgres.restore import serve_restore_command
from flightmode.provision import apt_upgrade, carry_witness_store, plan_cluster_from_backup
from flightmode.provision.commands import psql_commands
from flightmode.provision.commands.rename_together import (
    FINISH_RENAMES,
    render_quiet_rename,
    render_renames,
    render_renames_unit,
)
from flightmode.provision.desired.desired_state import DesiredFile, DesiredHost
from flightmode.provision.desired_with_parts import build_desired_host
from flightmode.provision.facts.host_facts import DebianCluster, UnitState
from flightmode.provision.facts_with_parts import render_facts_script
from flightmode.provision.network import port_probe
from flightmode.provision.packages import install_postgres_packages, proxy_library_steps
from flightmode.provision.plan import ProvisionStep, plan_host_steps
from flightmode.provision.plan_cluster_from_backup import BackupStartPoint
from flightmode.provision.release import compile_on_host, install
from flightmode.provision.release.binaries_and_platforms import HostPlatform
from flightmode.provision.rollout import reconcile_etcd_members
from flightmode.provision.service_probes import service_health_scripts
from flightmode.provision.steps import proxy_socket_dir, user_separation
from flightmode.provision.uninstall import plan_uninstall
from flightmode.remote import login_shell, ssh_master, ssh_prompts, ssh_session
from flightmode.remote.port import RemoteCommandResult
from flightmode.remote.ssh import SshHost
from tests.unit.provision import golden
from tests.unit.provision.disaster import production
from tests.unit.provision.plan_setup import BARE, NOW_S, RELEASE, TEXT, done

ALL_PARTS = f"""{TEXT}
[entry]
{golden.ENTRY}machines = ["ams", "web"]
[cache]
memory_mb = 64
[jobs.bills]
schedule = "0 4 * * *"
command = "bill"
{golden.APP}migrate = "migrate"
[app.staging]
domain = "staging.example.org"
"""
CONFIG = parse_config(ALL_PARTS, name="it")
_TOKEN = "0123abcd"


def render_scripts() -> Iterator[str]:
    """Yield each script, and the text of each unit."""
    for name in ("ams", "wit", "web"):
        yield from _render_provision(name)
    yield from _render_adoption()
    yield from _render_release()
    yield from _render_user_separation()
    yield from _render_disaster_drill()
    yield from _render_deploy(CONFIG)
    yield from _render_hold()
    yield from _render_staging_site()
    yield from _render_run()
    yield from _render_logs_and_bundle()
    yield _render_file_upload()
    yield login_shell.RUN_COMMAND
    yield from _render_small_commands()


def _desired_host(config: Config, name: str) -> DesiredHost:
    accounts = dict.fromkeys(("tls/peer.pem", "default", "node", "sentinel", "watcher"), b"word")
    return build_desired_host(config, name, replace(golden.bundle(ALL_PARTS), cache=accounts))


def _scripts_of_files(files: Iterable[DesiredFile]) -> Iterator[str]:
    for file in files:
        text = file.content.decode()
        if text.startswith(("#!/bin/sh", "#!/bin/bash")) or file.path.endswith(".sh") or "[Service]" in text:
            yield text
        # apt's hooks.  The comment shows test_shellcheck.py that the whole line is read.
        yield from (f"# {hook[0]}\n{hook[1]}" for hook in re.finditer(r'\S+-Invoke\S* \{ "(.*)"; \};', text))


def _scripts_of_steps(steps: Iterable[ProvisionStep]) -> Iterator[str]:
    for step in steps:
        yield step.command
        yield from _scripts_of_files(step.files)
        if step.meets and step.stdin:
            yield step.stdin.decode()


def _render_provision(name: str) -> Iterator[str]:
    """A bare host gets all parts, a running one gets them, and then it loses everything."""
    host, plain = _desired_host(CONFIG, name), parse_config(TEXT, name="it")
    without_parts = _desired_host(plain, name)
    plans = (
        plan_host_steps(CONFIG, host, BARE, RELEASE, NOW_S),
        plan_host_steps(CONFIG, host, done(without_parts), "0.2.0-def", NOW_S),
        plan_host_steps(CONFIG, host, replace(done(host), held={}, has_stored_wal=name == "wit"), RELEASE, NOW_S),
        plan_host_steps(plain, without_parts, done(host), RELEASE, NOW_S),
        plan_host_steps(CONFIG, replace(host, kernel={}), done(host), RELEASE, NOW_S),
        plan_app_removal(host),
        plan_entry_removal(host),
        plan_uninstall(host),
    )
    for plan in plans:
        assert not plan.unfit
        yield from _scripts_of_steps(plan.steps)
    yield from _scripts_of_files((*host.files, *host.app_files))
    yield FINISH_RENAMES + render_facts_script(host)
    yield service_health_scripts.render_service_check(CONFIG, host)
    yield apt_upgrade.render_outdated_script(host)
    yield apt_upgrade.render_stale_units_script(tuple(host.units))


def _render_adoption() -> Iterator[str]:
    data_dir = "/var/lib/postgresql/15/main"
    config = parse_config(f'{TEXT}\n[postgres]\ndata_dir = "{data_dir}"\n', name="it")
    host, old = _desired_host(config, "ams"), DebianCluster("15", "main", "auto", True, data_dir)
    units = dict.fromkeys(host.units, UnitState("", "inactive"))
    facts = replace(done(host), units=units, clusters=(old,), has_data=True, serves=None)
    yield from _scripts_of_steps(plan_host_steps(config, host, facts, RELEASE, NOW_S).steps)


def _render_release() -> Iterator[str]:
    builder = compile_on_host.BuildHost("ams", HostPlatform("12", "x86_64"), 2, 400, 0, 10_000)
    yield compile_on_host.LOOK
    yield compile_on_host._render_build_script(builder, "release", "https://example.org/rust")
    yield compile_on_host._start_build_command(builder, "/var/cache/build", "build.service")
    host = Mock(run=AsyncMock(return_value=RemoteCommandResult(0, "", "")))
    asyncio.run(compile_on_host._wait_for_build(builder, host, "/var/cache/build", "build.service", print))
    asyncio.run(compile_on_host.remove_build_dirs(builder, host, Mock(build_id=_TOKEN)))
    yield from (call.args[0] for call in host.run.call_args_list)
    yield install.unpack_command(RELEASE)
    yield proxy_library_steps.library_step(_desired_host(CONFIG, "ams")).command
    yield proxy_library_steps.rebuild_step(CONFIG, 18).command
    yield TRIAL_SCRIPT


def _render_user_separation() -> Iterator[str]:
    yield user_separation.render_proxy_user_change(CONFIG, _desired_host(CONFIG, "ams"))
    yield proxy_socket_dir.render_socket_dir_script(Path("/run/pg/.s.PGSQL.6432"), "proxy", [Path("/run")], "postgres")


def _render_disaster_drill() -> Iterator[str]:
    copy = production.COPY
    hosts = [_desired_host(copy, name) for name in copy.nodes]
    plans = [plan_host_steps(copy, host, BARE, RELEASE, NOW_S) for host in hosts]
    plans = provision_steps.add_drill_steps(production.PRODUCTION, copy, {}, BackupStartPoint(None), plans)
    yield from _scripts_of_steps((*plans[0].steps, *provision_steps.plan_copy_removal(hosts[0]).steps))
    yield provision_steps.claim_command(production.NAME)
    yield spare_checks.build_facts_script(copy, hosts[0].name)


def _render_deploy(config: Config) -> Iterator[str]:
    at = config.app.instance
    plans = [BuildPlan("requirements.txt", PythonRange(">=3.12"), each) for each in PackageInstaller]
    plans += [
        replace(each, is_package=True, needs_git=True, additions=("gunicorn",), locked=("flask==3.0",))
        for each in plans[:3]
    ]
    steps = (
        *(Build(RELEASE, plan).render_change(config) for plan in (None, *plans)),
        SurveyWheels(RELEASE, replace(plans[0], needs_old_setuptools=True)).render_change(config),
        ListPythons(RELEASE).render(config, _TOKEN),
        render_quiet_rename("/etc/flightmode/flightmode.toml", "0" * 64, "/etc/flightmode/app-edited"),
        install_scripts.HAS_BUILD_TOOLS,
        install_scripts.INSTALL_BUILD_TOOLS,
        disk_scripts.compare_digests({"/etc/one": "0" * 64}),
        SaveRecord("{}").render_change(config),
        disk_scripts.prune_releases(at, [RELEASE]),
        disk_scripts.free_disk_space(at, [RELEASE], 1000),
        disk_scripts.receive_file(at, at.archives_dir, RELEASE, "0" * 64),
        image_scripts.prepare_image(at, RELEASE),
        image_scripts.load_release(config, RELEASE),
        image_scripts.copy_static_folders(config, [RELEASE], RELEASE, "setting"),
        run_probe(config, RELEASE, b"zip", ReleaseProbeRequest("serve", [], "/archive", "salt", False, 60)),
        run_probe(
            config,
            RELEASE,
            b"zip",
            ReleaseProbeRequest("serve", [], "/archive", "salt", False, 60, runs_entrypoint=True),
        ),
        run_migration(config, RELEASE, "1"),
        run_migration(config, RELEASE, "1", _TOKEN),
        run_migration(config, RELEASE, "1", is_paused=True),
        switch_release(config, RELEASE, ends_hold=True),
        switch_release(config, RELEASE),
        switch_release(config, RELEASE, is_first_start=True),
        stop_app(config),
        check_health(config, within_s=5, is_steady=False),
    )
    yield from (lock_scripts.wrap_in_lock(at, _TOKEN, step) for step in steps)
    yield Inspect().render(config, _TOKEN)
    yield render_prepare_script(at)
    yield HashArchives().render(config, _TOKEN)
    yield distrust_builds(at)
    yield lock_scripts.acquire_lock(at, _TOKEN, "somebody")
    yield lock_scripts.acquire_lock(at, lock_scripts.make_conductor_token(7), "the cluster")
    yield lock_scripts.renew_lock(at, _TOKEN)
    yield lock_scripts.release_lock(at, _TOKEN)
    yield lock_scripts.find_leftover_step(at)


def _render_hold() -> Iterator[str]:
    steps = (ReadMigrationEvents(_TOKEN, 0), GrantHold(_TOKEN, 1), StopTasks(), ChangeHold("hold", 1.0))
    yield from (step.render(CONFIG, _TOKEN) for step in (*steps, ChangeHold("end", resumes_workers=True)))


def _render_staging_site() -> Iterator[str]:
    site = derive_staging_config(CONFIG)
    yield from (site_files.RESET, site_files.LOAD, site_files.IS_PROVISIONED)
    yield site_files.render_cache_command(site, 6400)
    yield site_files.log_in_to_copy(site)


def _render_run() -> Iterator[str]:
    run = one_off_scripts.OneOffRun(CONFIG.app.instance, RELEASE, _TOKEN)
    yield one_off_scripts.hold_lease(run)
    yield one_off_scripts.hold_lease(one_off_scripts.OneOffRun(run.instance, RELEASE, _TOKEN, is_current=False))
    yield "#!/bin/bash\n" + base64.b64decode(one_off_scripts.encode_command(run, [b"ls"])).decode()
    yield one_off_scripts.start_command(CONFIG, run, has_terminal=False)


def _render_logs_and_bundle() -> list[str]:
    scripts = []
    for source in (sources.find_source(CONFIG, name) for name in ("agent", "postgres")):
        scripts.append(sources.past_lines_command(CONFIG, source, "ams", sources.LogPeriod(10)))
        scripts.append(sources.follow_command(CONFIG, source, "ams", "cursor"))

    async def record(script: str) -> RemoteCommandResult:
        scripts.append(script)
        return RemoteCommandResult(0, "", "")

    here = ClusterDir(CONFIG, Path("/nowhere/flightmode.toml"))
    asyncio.run(read_secrets_and_logs(record, here, "ams", (NOW_S, NOW_S + 60), CollectedLogs()))
    return scripts


def _render_file_upload() -> str:
    host = Mock(run=AsyncMock(return_value=RemoteCommandResult(0, "", "")))
    asyncio.run(SshHost.put(host, "/etc/one", b"", mode=0o600, owner="root:root"))
    return str(host.run.call_args.args[0])


def _render_small_commands() -> Iterator[str]:
    yield from (render(["/etc/one.key", "/etc/one.crt"]) for render in (render_renames, render_renames_unit))
    port = port_probe.ProbedPort(5432)
    yield port_probe.start_watcher_command("probe", 61056, [port])
    yield port_probe.send_probes_command("probe", 61056, 0, [("10.0.0.2", port)])
    yield port_probe.collect_results_command("probe")
    yield from (app_commands.BEGIN, app_commands.RESTART, app_commands.END)
    yield app_commands.install_files_command("/etc/next")
    yield app_commands.remove_workers(["one.service"])
    yield from (
        missing_locales.MISSING,
        initial_os_updates.IS_FRESH,
        reconcile_etcd_members.OFFERED,
        reconcile_etcd_members.HELD,
    )
    yield from _scripts_of_steps(reconcile_etcd_members.plan_data_cleanup("ams", 42).steps)
    yield from (
        uninstall_cluster._AUTHORITY_THERE,
        uninstall_cluster._PARTS_THERE,
        _LOOK,
        files._WRITE_FILE,
        files._DELETE_FILE,
        files._DELETE_EMPTY_FOLDER,
        second_storage._SPOOL_FILE,
        second_storage._SPOOL_STDIN,
    )
    yield from (IS_AUTOMATIC, ssh_session.PRINT_MARKS, ssh_master._GUARD, ssh_prompts._ASKPASS)
    yield carry_witness_store._render_pack(Path("/var/lib/flightmode/wal"))
    yield rolling_update._render_wait_for_units(("one.service", "two.service"))
    yield install_postgres_packages.simulate_install_command(install_postgres_packages.required_packages(CONFIG))
    yield psql_commands.interactive_psql_command(CONFIG, "ams", "app", "app", [])
    yield psql_commands.pg_dump_command(CONFIG, "ams", "app", "UTF8")
    yield plan_cluster_from_backup.restore_step(CONFIG, "ams", BackupStartPoint(None)).command
    yield from (render_nginx_unit(), serve_restore_command.COMMAND, build_respawn_argv(1)[2])
