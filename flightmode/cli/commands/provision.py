"""`flightmode provision`: from bare Debian hosts to a running cluster."""

import asyncio
import sys
from collections.abc import Collection, Sequence
from contextlib import nullcontext
from dataclasses import replace
from typing import Annotated

import typer

from flightmode.cli.options import AsJson, BackupsOf, ConfigPath, DuringFlight, SettingsDespiteFindings
from flightmode.cli.output import err, out, print_json
from flightmode.cli.progress import make_progress_printer
from flightmode.cli.provision_progress import compact_progress
from flightmode.cli.time_option import parse_at_option
from flightmode.errors import AppSecretsWrong, FileUnsafe, ProjectUnfit, RequestWrong
from flightmode.model.text.plural import format_count
from flightmode.operations.backups.list_and_request import require_backups_configured
from flightmode.operations.backups.parse_time import format_utc, local_zone_name
from flightmode.operations.checks.supported_release import require_supported_release
from flightmode.operations.local.cluster_dir import DEFAULT_CONFIG, ClusterDir, load_cluster_dir
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.operations.local.unfinished_node_replacements import require_nothing_pending
from flightmode.operations.rollout.provision import preview_plans
from flightmode.operations.rollout.provision import provision as bring
from flightmode.parts.app.release.check_project import check_app
from flightmode.parts.app.uploads.findings import check_bucket, require_fit_bucket
from flightmode.process.durable_write import write_file
from flightmode.provision.plan import HostPlan, summarize_plans
from flightmode.provision.plan_cluster_from_backup import (
    BackupStartPoint,
    refuse_scheduled_jobs,
    refuse_traffic_steering,
    refuse_uploads_bucket,
)
from flightmode.provision.rollout.host_restart_order import format_rolling_steps
from flightmode.shell_template import sh

Only = Annotated[list[str] | None, typer.Option("--only", metavar="NAME", help="Only this machine; may be repeated.")]
At = Annotated[str | None, typer.Option("--at", metavar="TIME", help="With --from-backup: as in `flightmode restore`.")]
TakesTraffic = Annotated[
    bool,
    typer.Option(
        "--take-web-traffic",
        help="With --from-backup: production is gone, so this cluster may change its DNS records "
        "and take its floating address.",
    ),
]
RunsJobs = Annotated[
    bool, typer.Option("--run-jobs", help="With --from-backup: production is gone, so this cluster may run the jobs.")
]
DropsCommits = Annotated[
    bool, typer.Option("--drop-commits", help="With --from-backup: discard commits that can't be recovered.")
]
Updates = Annotated[
    bool | None,
    typer.Option(
        "--updates/--no-updates",
        help="Install Debian's updates on new nodes first, and reboot them if needed. Machines in service are "
        "skipped. Default: ask on a terminal, otherwise no.",
        show_default=False,
    ),
]
OnlyPlans = Annotated[bool, typer.Option("--plan", help="Show the plan without changing anything.")]
StartsFromBackup = Annotated[bool, typer.Option("--from-backup", help="Start a new cluster from its backups.")]
Wait = Annotated[float, typer.Option("--wait", help="Seconds to wait until the cluster is healthy.")]
Verbose = Annotated[bool, typer.Option("--verbose", "-v", envvar="FLIGHTMODE_VERBOSE", help="Print every step.")]


def provision(
    config: ConfigPath = DEFAULT_CONFIG,
    only: Only = None,
    plan: OnlyPlans = False,
    from_backup: StartsFromBackup = False,
    at: At = None,
    backups_of: BackupsOf = None,
    takes_traffic: TakesTraffic = False,
    runs_jobs: RunsJobs = False,
    drop_commits: DropsCommits = False,
    updates: Updates = None,
    wait_s: Wait = 120.0,
    verbose: Verbose = False,
    json: AsJson = False,
    during_flight: DuringFlight = False,
    despite_findings: SettingsDespiteFindings = False,
) -> None:
    """Set up the machines as flightmode.toml describes, over SSH.

    The machines need Debian 12 or 13, or Ubuntu 24.04 or 26.04. The command applies only the differences, so rerun
    it after an edit or an interruption. It refuses a host whose SSH key has changed, and a node whose machine has
    changed (use `flightmode node replace` for that). Services that need it get a rolling restart, one node at a
    time and the primary last. PostgreSQL reloads changed settings; those that need a restart are listed, and take
    effect with `flightmode config apply`. --from-backup revokes the lost machines' certificates only with
    --take-web-traffic or --run-jobs.
    Exit status: 0 done; 65 unsafe settings; 69 a host can't be reached; 75 a step failed; 78 a host is unsuitable.
    """
    if not from_backup:
        flags = {"--take-web-traffic": takes_traffic or None, "--run-jobs": runs_jobs or None}
        options = {"--at": at, "--backups-of": backups_of, "--drop-commits": drop_commits or None}
        _refuse_backup_options({**options, **flags})
    cluster_dir = load_cluster_dir(config)
    require_nothing_pending(cluster_dir)
    names, report = cluster_dir.select_machines(only or cluster_dir.machines), make_progress_printer(json=json)
    backup = _parse_backup_options(cluster_dir, at, backups_of, drop_commits=drop_commits) if from_backup else None
    if backup is not None:
        backup = replace(backup, is_production_gone=takes_traffic or runs_jobs)
        _refuse_production_work(cluster_dir, takes_traffic=takes_traffic, runs_jobs=runs_jobs)
    _warn_about_project(cluster_dir, report)
    _refuse_old_cluster(cluster_dir, names, backup)
    if plan:
        show_plan(asyncio.run(preview_plans(cluster_dir, names, report, backup=backup)), json=json)
        return
    _check_uploads(cluster_dir, report, may_stop=not (despite_findings or from_backup))
    _mark_restore(cluster_dir, backup)
    asks = updates is None and not json and sys.stdin.isatty() and sys.stderr.isatty()
    with nullcontext(report) if verbose or json else compact_progress(out, report) as show:
        run = bring(
            cluster_dir,
            names,
            backup=backup,
            updates=_confirm_os_updates if asks else (lambda _: True) if updates else None,
            despite_findings=despite_findings,
            during_flight=during_flight,
            wait_s=wait_s,
            report=show,
        )
        is_new = asyncio.run(run)
    if is_new and updates is None and not asks:
        report(_describe_skipped_updates(cluster_dir))


def _refuse_old_cluster(cluster_dir: ClusterDir, names: Sequence[str], backup: BackupStartPoint | None) -> None:
    """A restore makes a new cluster, whatever release the surviving machines have."""
    if backup is None:
        asyncio.run(require_supported_release(cluster_dir, needed=names))


def _check_uploads(cluster_dir: ClusterDir, report: Report, *, may_stop: bool) -> None:
    """A storage that does not answer only gives a warning, because the machines must be repairable without it."""
    findings = check_bucket(cluster_dir.config, cluster_dir.home)
    require_fit_bucket(findings, report, may_stop=may_stop, ending="To go on anyway, add --despite-findings")


def _mark_restore(cluster_dir: ClusterDir, backup: BackupStartPoint | None) -> None:
    if backup is not None and cluster_dir.config.app.command:
        write_file(cluster_dir.restore_marker, "Restored from backups, so no finding stops the first deploy.\n")


def _describe_skipped_updates(cluster_dir: ClusterDir) -> str:
    command = sh(t"flightmode upgrade --system --config {cluster_dir.path}")
    return f"Debian's security updates were not installed. To install them: {command}"


def _refuse_production_work(cluster_dir: ClusterDir, *, takes_traffic: bool, runs_jobs: bool) -> None:
    if not takes_traffic:
        refuse_traffic_steering(cluster_dir.config)
    if not runs_jobs:
        refuse_scheduled_jobs(cluster_dir.config)
    if not (takes_traffic or runs_jobs):
        refuse_uploads_bucket(cluster_dir.config)


def _warn_about_project(cluster_dir: ClusterDir, report: Report) -> None:
    """Say at once what `check` knows.  The machines must be repairable without the project."""
    try:
        warnings = check_app(cluster_dir.config, cluster_dir.home)
    except ProjectUnfit as unfit:
        warnings = [f"`flightmode deploy` will fail with {unfit.code}: {unfit.message}"]
    except AppSecretsWrong, FileUnsafe:
        return  # The plan of each machine that needs the secrets refuses them.
    except Exception as failure:
        # The readers guess about code that nobody here has seen.
        warnings = [f"the project could not be checked: {failure!r}"]
    for each in warnings:
        report(Caution(f"warning: {each}"))


def _confirm_os_updates(pending: str) -> bool:
    err.print(f"{pending}. Flightmode does not run there yet, so now is the easiest time.")
    return typer.confirm("Install all updates, and reboot if needed?", default=True, err=True)


def _refuse_backup_options(given: dict[str, object]) -> None:
    """Raise RequestWrong if one of these options was given.  They need --from-backup."""
    option = next((name for name, value in given.items() if value is not None), None)
    if option is not None:
        raise RequestWrong(f"{option} needs --from-backup", hint="flightmode provision --help")


def _parse_backup_options(
    cluster_dir: ClusterDir, at: str | None, backups_of: str | None, *, drop_commits: bool
) -> BackupStartPoint:
    """Validate the options for a cluster from a backup.  Raises NoBackups, MomentUnclear."""
    require_backups_configured(cluster_dir)
    wall_s = parse_at_option(at, cluster_dir)
    return BackupStartPoint(None if wall_s is None else format_utc(wall_s), backups_of, local_zone_name(), drop_commits)


def show_plan(plans: Sequence[HostPlan], *, json: bool) -> None:
    """Print the steps that `provision` would run, with the hosts that they apply to."""
    if json:
        print_json({each.name: each.step_titles for each in plans})
        return
    lines = summarize_plans(plans)
    for line in lines:
        out.print(f"  {line}")
    out.print(_format_step_count(len(lines)))


def show_rolling_plan(
    plans: Sequence[HostPlan], *, switches_over: str | None, drains: Collection[str] = (), json: bool
) -> None:
    """Show the steps of a rolling change in their order.  A machine may have several plans."""
    if json:
        titles: dict[str, list[str]] = {}
        for each in plans:
            titles.setdefault(each.name, []).extend(each.step_titles)
        print_json(titles)
        return
    lines = format_rolling_steps(plans, switches_over, drains)
    if lines:
        out.print("in this order:")
    for number, line in enumerate(lines, start=1):
        out.print(f"{number:4}. {line}")
    out.print(_format_step_count(len(lines)))


def _format_step_count(steps: int) -> str:
    if not steps:
        return "nothing to do: everything is up to date"
    return f"{format_count(steps, 'thing')} to do"
