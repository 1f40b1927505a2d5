"""Stops a verb before it works in a copy of the cluster's directory that has no keys."""

from pathlib import Path

import typer

from flightmode.operations.local.config_file import DEFAULT_CONFIG, list_configs_below
from flightmode.operations.local.keyless_copy import find_keyless_copy, refuse_keyless_copy

_FOR_CI = ("deploy", "rollback", "releases", "status")
"""With CI's secret, these verbs need no cluster's directory."""


def require_keys(context: typer.Context) -> None:
    """Raise FileMissing for such a copy, unless the command brings its own keys, or is meant to need none."""
    given = context.params
    source = context.get_parameter_source("config")
    if source is None or given.get("config") is None or given.get("tls") or given.get("lost_directory"):
        return
    config = Path(given["config"])
    is_unfound = source.name == "DEFAULT" and config == DEFAULT_CONFIG
    copy = find_keyless_copy(list_configs_below() if is_unfound else [config])
    if copy is None or (given.get("file_only") and not is_unfound):
        return
    # Imported here, because other commands start faster without it.
    from flightmode.cli.choose_ci_access import choose_ci_access
    from flightmode.parts.app.deploy.ci.secret import SECRET_VARIABLE

    if context.command_path.partition(" ")[2] not in _FOR_CI:
        refuse_keyless_copy(copy)
    elif choose_ci_access(context) is None:
        refuse_keyless_copy(copy, other_way=f"In CI, set {SECRET_VARIABLE}, and leave out --config.\n")
