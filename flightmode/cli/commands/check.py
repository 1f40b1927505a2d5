"""`flightmode check`: is flightmode.toml valid, and does this machine match it?"""

from typing import Annotated, Any

import typer
from rich.text import Text

from flightmode.cli.options import AsJson, ConfigPath, NodeName
from flightmode.cli.output import out, print_json
from flightmode.daemon.check_command_checks import check_setting_values, run_all_checks
from flightmode.errors import AppSecretsWrong, CheckFailed, FileUnsafe, FlightmodeError, ProjectUnfit
from flightmode.health.finding import Finding, Level, advise, alarm, confirm
from flightmode.model.text.plural import format_count
from flightmode.operations.local.cluster_dir import DEFAULT_CONFIG, ClusterDir, load_cluster_dir

_STYLES = {"ok": "green", "warning": "yellow", "error": "red"}


def check(
    config: ConfigPath = DEFAULT_CONFIG,
    node: NodeName = None,
    file_only: Annotated[bool, typer.Option("--file-only", help="Check only flightmode.toml.")] = False,
    json: AsJson = False,
) -> None:
    """Check flightmode.toml and this machine for problems. Changes nothing.

    If this machine is not a node and --node is not given, only the file is checked, with the
    secrets and the last commit of your application, and the files of its web entry.
    Exit status: 0 no errors; 78 something must be fixed first.
    """
    cluster_dir = load_cluster_dir(config)
    name = node if node is None else cluster_dir.require_node(node)
    name = name or cluster_dir.find_own_node()
    findings = [confirm(f"{config} is valid: {format_count(len(cluster_dir.config.nodes), 'node')}")]
    findings += check_setting_values(cluster_dir)
    if not file_only:
        findings += _check_entry_files(cluster_dir) + _check_app_secrets(cluster_dir, of_staging=False)
        findings += _check_project(cluster_dir) + _check_app_secrets(cluster_dir, of_staging=True)
    if name is not None and not file_only:
        findings += run_all_checks(cluster_dir, name)
    if json:
        print_json({"node": name, "findings": [_dump_finding(each) for each in findings]})
    else:
        _print_findings(findings)
    if hints := [each.remedy for each in findings if each.level == Level.ALARM]:
        raise CheckFailed(f"{len(hints)} to fix", hint=next(filter(None, hints), None))


def _check_entry_files(cluster_dir: ClusterDir) -> list[Finding]:
    """Check the files that [entry] needs.  Only the directory that `init` made has them."""
    home = cluster_dir.home
    if not (cluster_dir.config.entry.domains and (home / "nodes").is_dir()):
        return []
    # Imported here, because a cluster without an entry needs none of this.
    from flightmode.parts.entry.provision.operator_files import find_file_problems, list_warnings

    wrong = find_file_problems(cluster_dir.config, home)
    found = [alarm(each.message, each.hint_text) for each in wrong]
    if found:
        return found
    warnings = (advise(*each) for each in list_warnings(cluster_dir.config, home))
    return [confirm("the files of the web entry can be used"), *warnings]


def _check_app_secrets(cluster_dir: ClusterDir, *, of_staging: bool) -> list[Finding]:
    """Check a file of the application's secrets.  Only the directory that `init` made has them."""
    home, app = cluster_dir.home, cluster_dir.config.app
    path = app.staging.secrets_file if of_staging else app.secrets_file
    if path is None or not (home / "nodes").is_dir():
        return []
    # Imported here, because a cluster without an application needs none of this.
    from flightmode.parts.app.deploy.staging.environment import read_staging_secrets
    from flightmode.parts.app.machines.provision.environment import read_app_secrets

    try:
        found = (read_staging_secrets if of_staging else read_app_secrets)(cluster_dir.config, home)
    except FlightmodeError as wrong:
        return [alarm(wrong.message, wrong.hint_text)]
    whom = "the staging site" if of_staging else "your application"
    return [confirm(f"{path} has {format_count(len(found), 'variable')} for {whom}")]


def _check_project(cluster_dir: ClusterDir) -> list[Finding]:
    """Check the last commit of `app.project`.  A node has no project."""
    home, project = cluster_dir.home, cluster_dir.config.app.project
    if project is None or not (home / "nodes").is_dir():
        return []
    # Imported here, because a cluster without an application needs none of this.
    from flightmode.parts.app.release.check_project import check_app

    try:
        warnings = [advise(each) for each in check_app(cluster_dir.config, home)]
    except ProjectUnfit as unfit:
        return [alarm(f"{unfit.code}: {unfit.message}", unfit.hint_text)]
    except AppSecretsWrong, FileUnsafe:
        return [advise("the project is checked once the secrets are right")]
    image = cluster_dir.config.app.image
    if image is not None and image.dockerfile is None:
        return []
    seen = "name a Python and packages that fit [app]" if image is None else f"include {image.dockerfile}"
    fine = (
        f"the project's files {seen}. Its code was not run, so [app] is a draft "
        "until `flightmode deploy` checks the database, keys, storage, workers and variables"
    )
    return [*warnings, confirm(fine)]


def _dump_finding(found: Finding) -> dict[str, Any]:
    level = "error" if found.level == Level.ALARM else "ok" if found.level == Level.OK else "warning"
    return {"level": level, "what": found.what, "hint": found.remedy or None}


def _print_findings(findings: list[Finding]) -> None:
    for each in map(_dump_finding, findings):
        mark = Text(f"{each['level']:7}", style=_STYLES[each["level"]])
        out.print(mark.append(f"  {each['what']}", style="default"))
        if each["level"] != "ok" and each["hint"]:
            out.print(f"           hint: {each['hint']}")
