"""`flightmode env`: set, unset and list the application's variables and secrets."""

import getpass
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Annotated, Final

import typer

from flightmode.cli.cancel_on_signal import run_cancellable
from flightmode.cli.options import AsJson, ConfigPath, DuringFlight, SettingsDespiteFindings
from flightmode.cli.output import err, out, print_json
from flightmode.cli.progress import make_progress_printer
from flightmode.errors import RequestWrong
from flightmode.operations.local.cluster_dir import DEFAULT_CONFIG, ClusterDir, load_cluster_dir
from flightmode.operations.local.unfinished_node_replacements import require_nothing_pending
from flightmode.parts.app.deploy.variables.edit import VariableRequest, prepare_edit, require_settable_names
from flightmode.parts.app.deploy.variables.rollout import change_variables
from flightmode.parts.app.machines.provision.environment import list_reserved_variables, read_app_secrets

env = typer.Typer(name="env", help="Set, unset and list the application's variables and secrets.", no_args_is_help=True)

_LONGEST_LINE_BYTES: Final = 4095
"""Linux discards the rest of a line that is typed or pasted (termios(3), canonical mode)."""

Assignments = Annotated[
    list[str] | None, typer.Argument(metavar="[NAME=VALUE]...", help="Variables for [app.environment].")
]
SecretNames = Annotated[
    list[str] | None,
    typer.Option(
        "--secret",
        metavar="NAME",
        help="A variable for `app.secrets_file`. Its value comes from a prompt or standard input. May be repeated.",
    ),
]
NotSecret = Annotated[
    bool, typer.Option("--not-secret", help="Write each NAME=VALUE into flightmode.toml, even if it looks secret.")
]


@env.callback()
def _env_group() -> None:
    """Change the application's variables and secrets, in your files and on the machines."""


@env.command("set")
def set_variables(
    assignments: Assignments = None,
    secret_names: SecretNames = None,
    not_secret: NotSecret = False,
    config: ConfigPath = DEFAULT_CONFIG,
    json: AsJson = False,
    during_flight: DuringFlight = False,
    despite_findings: SettingsDespiteFindings = False,
) -> None:
    """Set variables and secrets, with one rolling restart.

    The command edits your flightmode.toml or your secrets file, checks the running release with the new values, and
    restarts the application on one machine at a time. If that fails, the machines and your files get the previous
    values back. If interrupted, run it again.

    A single secret takes all of standard input, without the last line break. Several secrets take one line each.
    """
    pairs = _parse_assignments(assignments or [], secret_names or [])
    require_settable_names(_load_owner_directory(config).config, secret_names or [])
    request = VariableRequest(pairs, _read_secrets(secret_names or []), is_not_secret=not_secret)
    # Again, because the file may have been edited while the prompt was open.
    cluster_dir = _load_owner_directory(config)
    _apply(cluster_dir, request, json=json, during_flight=during_flight, despite_findings=despite_findings)


@env.command("unset")
def unset_variables(
    names: Annotated[list[str], typer.Argument(metavar="NAME...", help="Variables or secrets.")],
    config: ConfigPath = DEFAULT_CONFIG,
    json: AsJson = False,
    during_flight: DuringFlight = False,
    despite_findings: SettingsDespiteFindings = False,
) -> None:
    """Remove variables and secrets, with one rolling restart.

    If the application fails without them, the machines and your files get them back. If interrupted, run it again.
    """
    cluster_dir = _load_owner_directory(config)
    request = VariableRequest(unset=tuple(dict.fromkeys(names)))
    _apply(cluster_dir, request, json=json, during_flight=during_flight, despite_findings=despite_findings)


@env.command("list")
def list_variables(config: ConfigPath = DEFAULT_CONFIG, json: AsJson = False) -> None:
    """List the variables in your files, and those that Flightmode sets. No secret's value is shown."""
    cluster_dir = _load_owner_directory(config)
    settings = cluster_dir.config
    own = (*list_reserved_variables(settings), *(() if settings.cache.memory_mb is None else ("QUEUE_URL",)))
    kinds = dict.fromkeys(own, "flightmode") | dict.fromkeys(read_app_secrets(settings, cluster_dir.home), "secret")
    kinds |= dict.fromkeys(settings.app.environment, "plain")
    values = settings.app.environment
    if json:
        print_json({"variables": [{"name": n, "kind": kinds[n], "value": values.get(n)} for n in sorted(kinds)]})
        return
    notes = {"flightmode": "(set by Flightmode)", "secret": "(secret)"}
    for name in sorted(kinds):
        out.print(f"{name}={values[name]}" if name in values else f"{name} {notes[kinds[name]]}", soft_wrap=True)


def _load_owner_directory(config: Path) -> ClusterDir:
    cluster_dir = load_cluster_dir(config)
    if cluster_dir.is_installed:
        text = f"{config} is this machine's copy. Type the command on the computer that has the cluster's directory"
        raise RequestWrong(text, hint="flightmode env --help")
    if not cluster_dir.config.app.command:
        raise RequestWrong(f"{config} has no [app] with a command", hint="flightmode init --help")
    return cluster_dir


def _parse_assignments(words: Sequence[str], secret_names: Sequence[str]) -> dict[str, str]:
    """No error quotes a word, which may be a secret in the wrong place."""
    if not words and not secret_names:
        raise _build_refusal("give NAME=VALUE, or --secret NAME")
    if any("=" in name for name in secret_names):
        raise _build_refusal(
            "--secret takes only a name, and then asks for the value. An argument stays in your shell's history"
        )
    if any("=" not in word for word in words):
        raise _build_refusal(
            "each argument must be NAME=VALUE. Quote a value with spaces. For each secret, write --secret NAME, "
            "without its value"
        )
    pairs = [word.partition("=")[::2] for word in words]
    names = [*(name for name, _ in pairs), *secret_names]
    if len({*names}) < len(names):
        raise _build_refusal("a name is given twice")
    return dict(pairs)


def _read_secrets(names: Sequence[str]) -> dict[str, str]:
    if not names:
        return {}
    if sys.stdin.isatty():
        values = [_ask_for_secret(name) for name in names]
    else:
        text = sys.stdin.buffer.read().decode(errors="surrogateescape")
        text = text.removesuffix("\r\n") if text.endswith("\r\n") else text.removesuffix("\n")
        values = [text] if len(names) == 1 else text.replace("\r\n", "\n").split("\n")
    if len(values) != len(names):
        raise _build_refusal("standard input must have one line for each --secret")
    secrets = dict(zip(names, values, strict=True))
    for name, value in secrets.items():
        if not value:
            # In a script, this usually comes from an unset variable or a failed command.
            raise _build_refusal(f"the value of {name} is empty. If you mean that, write {name}= and --not-secret")
    return secrets


def _ask_for_secret(name: str) -> str:
    try:
        value = getpass.getpass(f"Value of {name} (not shown): ")
    except EOFError:
        return ""
    if value.strip() == "{" or (value.startswith("-----BEGIN") and "-----END" not in value):
        raise _build_refusal(f"the prompt takes one line. Give the value of {name} on standard input: < FILE")
    if len(value.encode(errors="replace")) >= _LONGEST_LINE_BYTES:
        raise _build_refusal(f"the terminal may have cut the value of {name}. Give it on standard input: < FILE")
    return value


def _apply(
    cluster_dir: ClusterDir, request: VariableRequest, *, json: bool, during_flight: bool, despite_findings: bool
) -> None:
    began_s = time.monotonic()
    require_nothing_pending(cluster_dir)
    edit = prepare_edit(cluster_dir, request)
    known = {*cluster_dir.config.app.environment, *read_app_secrets(cluster_dir.config, cluster_dir.home)}
    if unknown := [name for name in request.unset if name not in known]:
        err.print(f"Your files do not set {', '.join(unknown)}.")
    report = make_progress_printer(json=json, words=err)
    result = run_cancellable(
        change_variables(edit, report, during_flight=during_flight, despite_findings=despite_findings)
    )
    took_s = time.monotonic() - began_s
    if json:
        machines = {"machines": list(result.machines), "restarted": list(result.restarted)}
        print_json({"variables": list(request.names), **machines, "took_s": round(took_s, 1)})
        return
    done = f"{', '.join(request.names)}: {'unset' if request.unset else 'set'}"
    if not result.machines:
        out.print(f"{done} in your files. No machine is set up yet: `flightmode provision` does that")
    else:
        ending = f"; this took {took_s:.0f} s" if result.changed else " already"
        out.print(f"{done} on {' and '.join(result.machines)}{ending}")
    if cluster_dir.config.app.staging.domain:
        out.print("The staging site is unchanged. It gets [app.environment] with `flightmode deploy --staging`.")


def _build_refusal(text: str) -> RequestWrong:
    return RequestWrong(text, hint="flightmode env set --help", changed_nothing=True)
