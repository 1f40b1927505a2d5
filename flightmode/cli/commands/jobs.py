"""`flightmode jobs`: the last runs of the scheduled jobs, and when they are due next."""

import asyncio
from collections.abc import Iterator, Sequence
from dataclasses import asdict
from typing import Annotated, Any

import typer
from rich.text import Text

from flightmode.cli.options import AsJson, ConfigPath, TlsDirectory
from flightmode.cli.output import out, print_json
from flightmode.cron_schedule import format_local_time
from flightmode.errors import RequestWrong
from flightmode.health.finding import Finding
from flightmode.model.app.jobs import JobRun, JobRunState, JobRunWithOutput, JobStatus
from flightmode.model.text.format_duration import humanize_duration
from flightmode.model.text.printable import escape_unprintable
from flightmode.operations.clients.api import ClusterClient
from flightmode.operations.clients.submit_and_await_request import operator_client
from flightmode.operations.local.node_addresses import DEFAULT_CONFIG, QuickConfig
from flightmode.parts.jobs.operations.job_status import fetch_job_runs, parse_jobs_report
from flightmode.parts.jobs.rules.findings import describe_outcome, list_job_findings
from flightmode.shell_template import sh

_LAST_LINES = 3
_STYLES = {JobRunState.RUNNING: "", JobRunState.SUCCEEDED: "green"}

_Shown = list[tuple[JobStatus, Sequence[JobRunWithOutput]]]


def jobs(
    name: Annotated[str | None, typer.Argument(help="Show this job's runs in full.", metavar="[NAME]")] = None,
    config: ConfigPath = DEFAULT_CONFIG,
    tls: TlsDirectory = None,
    json: AsJson = False,
) -> None:
    """Show the scheduled jobs: their last runs, their output, and when they are due next.

    Exit status: 0 nothing needs attention; 1 a job failed, was interrupted or was missed, or its runs can't be
    read; 69 no node answers.
    """
    cluster_dir = QuickConfig(config)
    if name is not None and name not in cluster_dir.jobs:
        known = f"the jobs are {', '.join(cluster_dir.jobs)}" if cluster_dir.jobs else "there are no jobs"
        text = f"{cluster_dir.path} has no [jobs.{escape_unprintable(name)}]: {known}"
        raise RequestWrong(text, hint=sh(t"flightmode jobs --config {cluster_dir.path}"))

    async def look() -> tuple[_Shown, list[Finding], float]:
        async with operator_client(cluster_dir, cluster_dir.find_operator_cert(tls, None), None) as cluster:
            return await _fetch_jobs(cluster, cluster_dir.jobs if name is None else (name,))

    shown, findings, wall_s = asyncio.run(look()) if cluster_dir.jobs else ([], [], 0.0)
    if json:
        told = [{"code": x.code, "job": x.subject, "text": x.what, "remedy": x.remedy} for x in findings]
        print_json({"jobs": [_job_to_json(*each) for each in shown], "findings": told})
    elif not cluster_dir.jobs:
        out.print(Text(f"There are no jobs. Add [jobs.NAME] to {cluster_dir.path}."))
    else:
        for job, runs in shown:
            for line in _render_job(job, runs, wall_s, in_full=name is not None):
                out.print(line)
        for each in findings:
            out.print(Text(escape_unprintable(f"{each.code} {each.what}"), style="yellow"))
            out.print(Text(f"Next: flightmode explain {each.code}"))
    if findings:
        raise typer.Exit(1)


async def _fetch_jobs(cluster: ClusterClient, names: Sequence[str]) -> tuple[_Shown, list[Finding], float]:
    report, wall_s = parse_jobs_report(await cluster.get_best("/jobs"))
    findings = [each for each in list_job_findings(report, wall_s, names) if each.subject in ("", *names)]
    if report is None:
        return [], findings, wall_s
    known = {job.name: job for job in report.jobs}
    chosen = (known[name] for name in names if name in known)
    shown: _Shown = [(job, (await fetch_job_runs(cluster, report, job.name)).runs) for job in chosen]
    return shown, findings, wall_s


def _job_to_json(job: JobStatus, runs: Sequence[JobRunWithOutput]) -> dict[str, Any]:
    return {
        "name": job.name,
        "schedule": job.schedule,
        "time_zone": job.time_zone,
        "next_wall_s": job.next_wall_s,
        "runs": [{**asdict(each.run), "output": each.output} for each in runs],
    }


def _render_job(job: JobStatus, runs: Sequence[JobRunWithOutput], wall_s: float, *, in_full: bool) -> Iterator[Text]:
    """Yield the job's lines.  The newest run comes last, nearest to the prompt."""
    due, wait = (format_local_time(job.next_wall_s, job.time_zone), humanize_duration(job.next_wall_s - wall_s))
    yield Text.assemble((job.name, "bold"), f" ({job.schedule}) is next due {due}, in {wait}")
    if not runs:
        yield Text("  It has not run yet.")
    for each in reversed(runs if in_full else runs[:1]):
        style = _STYLES.get(each.run.state, "red")
        yield Text(escape_unprintable(f"  {_format_job_run(each.run, job.time_zone, wall_s)}"), style=style)
        lines = each.output.splitlines()
        for line in lines if in_full else lines[-_LAST_LINES:]:
            yield Text(f"    | {escape_unprintable(line.expandtabs())}")
    yield Text()


def _format_job_run(run: JobRun, time_zone: str, wall_s: float) -> str:
    due = format_local_time(run.due_wall_s, time_zone)
    if run.state is JobRunState.MISSED:
        return f"{due}: was missed, like any due time until the next run"
    notes = [f"on {run.machine}"]
    if run.state is not JobRunState.CUT_OFF:
        until_s = wall_s if run.state is JobRunState.RUNNING else run.seen_wall_s
        notes.append(humanize_duration(until_s - run.began_wall_s))
    if run.attempt > 1:
        notes.append(f"attempt {run.attempt}")
    elif run.began_wall_s - run.due_wall_s >= 60:
        notes.append(f"{humanize_duration(run.began_wall_s - run.due_wall_s)} late")
    return f"{due}: {describe_outcome(run)} ({', '.join(notes)})"
