"""`flightmode check`: is flightmode.toml valid, and does this machine match it?"""

from dataclasses import asdict
from typing import Annotated

import typer
from rich.text import Text

from flightmode.cli.options import AsJson, ConfigPath, NodeName
from flightmode.cli.show import as_json, out
from flightmode.daemon.check import Finding, amounts, look_around
from flightmode.errors import (
    AppSecretsWrong,
    CheckFailed,
    FileUnsafe,
    FlightmodeError,
    ProjectUnfit,
)
from flightmode.model.plural import counted
from flightmode.operations.local.cluster_dir import DEFAULT_CONFIG, ClusterDir, place

_STYLES = {"ok": "green", "warning": "yellow", "error": "red"}


def check(
    config: ConfigPath = DEFAULT_CONFIG,
    node: NodeName = None,
    file_only: Annotated[
        bool, typer.Option("--file-only", help="Check only flightmode.toml.")
    ] = False,
    json: AsJson = False,
) -> None:
    """Check flightmode.toml and this machine for problems. Changes nothing.

    If this machine is not a node and --node is not given, only the file is checked, with the
    secrets and the last commit of your application, and the files of its web entry.
    Exit status: 0 no errors; 78 something must be fixed first.
    """
    here = place(config)
    name = node if node is None else here.known(node)
    name = name or here.here()
    findings = [Finding("ok", f"{config} is valid: {counted(len(here.config.nodes), 'node')}")]
    findings += amounts(here)
    if not file_only:
        findings += _of_the_entry(here) + _check_secrets(here, of_staging=False)
        findings += _check_project(here) + _check_secrets(here, of_staging=True)
    if name is not None and not file_only:
        findings += look_around(here, name)
    if json:
        as_json({"node": name, "findings": [asdict(each) for each in findings]})
    else:
        _show(findings)
    if errors := sum(each.level == "error" for each in findings):
        raise CheckFailed(f"{errors} to fix", hint=_first_hint(findings))


def _of_the_entry(here: ClusterDir) -> list[Finding]:
    """Check the files that [entry] needs.  Only the directory that `init` made has them."""
    home = here.path.absolute().parent
    if not (here.config.entry.domains and (home / "nodes").is_dir()):
        return []
    # Imported here, because a cluster without an entry needs none of this.
    from flightmode.parts.entry.provision.bundle import list_warnings, problems_of_files

    wrong = problems_of_files(here.config, home)
    found = [Finding("error", each.message, each.hint_text) for each in wrong]
    if found:
        return found
    warnings = (Finding("warning", *each) for each in list_warnings(here.config, home))
    return [Finding("ok", "the files of the web entry can be used"), *warnings]


def _check_secrets(here: ClusterDir, *, of_staging: bool) -> list[Finding]:
    """Check a file of the application's secrets.  Only the directory that `init` made has them."""
    home, app = here.path.absolute().parent, here.config.app
    path = app.staging.secrets_file if of_staging else app.secrets_file
    if path is None or not (home / "nodes").is_dir():
        return []
    # Imported here, because a cluster without an application needs none of this.
    from flightmode.parts.app.provision.environment import secrets_of
    from flightmode.parts.app.provision.staging_environment import read_staging_secrets

    try:
        found = (read_staging_secrets if of_staging else secrets_of)(here.config, home)
    except FlightmodeError as wrong:
        return [Finding("error", wrong.message, wrong.hint_text)]
    whom = "the staging site" if of_staging else "your application"
    return [Finding("ok", f"{path} has {counted(len(found), 'variable')} for {whom}")]


def _check_project(here: ClusterDir) -> list[Finding]:
    """Check the last commit of `app.project`.  A node has no project."""
    home, project = here.path.absolute().parent, here.config.app.project
    if project is None or not (home / "nodes").is_dir():
        return []
    # Imported here, because a cluster without an application needs none of this.
    from flightmode.parts.app.operations.project_check import check_app

    try:
        warnings = [Finding("warning", each) for each in check_app(here.config, home)]
    except ProjectUnfit as unfit:
        return [Finding("error", f"{unfit.code}: {unfit.message}", unfit.hint_text)]
    except (AppSecretsWrong, FileUnsafe):
        return [
            Finding("warning", "the project's variables are checked once the secrets are right")
        ]
    fine = "the project's Python, its packages and its server program fit"
    return warnings or [Finding("ok", fine)]


def _show(findings: list[Finding]) -> None:
    for each in findings:
        mark = Text(f"{each.level:7}", style=_STYLES[each.level])
        out.print(mark.append(f"  {each.what}", style="default"))
        if each.level != "ok" and each.hint is not None:
            out.print(f"           hint: {each.hint}")


def _first_hint(findings: list[Finding]) -> str:
    hints = (each.hint for each in findings if each.level == "error" and each.hint)
    return next(hints, CheckFailed.hint)
