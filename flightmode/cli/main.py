"""The command `flightmode`."""

import shlex
import sys
import traceback
from collections.abc import Sequence
from itertools import takewhile, zip_longest
from typing import Annotated, Any, Final, NoReturn

import typer

from flightmode.changes_made import forget_changes
from flightmode.cli.error_output import print_error
from flightmode.cli.exit_status import CommandExit, choose_failure_status
from flightmode.cli.operator_machine import find_operator_machine
from flightmode.cli.verbs import LazyVerbGroup
from flightmode.errors import FlightmodeError, HostUnreachable, StepFailed, UnexpectedError
from flightmode.shell_template import sh
from flightmode.signals import reset_signals
from flightmode.version import version_with_commit

_USAGE: Final = 2

app = typer.Typer(
    name="flightmode",
    cls=LazyVerbGroup,
    epilog="Every error has a code and suggests the next command. Use `flightmode explain` for details.",
    no_args_is_help=True,
    pretty_exceptions_enable=False,
    context_settings={"help_option_names": ["-h", "--help"]},
)

_RESUMING_VERBS = frozenset(("upgrade", "config", "certs", "passwords", "secrets", "node", "move", "destroy"))
"""After a lost connection, `provision` would not finish their work."""


def _print_version_and_exit(wanted: bool) -> None:
    if wanted:
        print(f"flightmode {version_with_commit()}")
        raise typer.Exit


@app.callback()
def flightmode(
    version: Annotated[
        bool, typer.Option("--version", callback=_print_version_and_exit, is_eager=True, help="Show the version.")
    ] = False,
) -> None:
    """Run a Python application and PostgreSQL with high availability on a few cheap servers."""


def run(argv: Sequence[str] | None = None) -> None:
    """Run a command line, and exit as documented in docs/reference/exit-codes.md.

    Typer itself exits with 2 on a usage error, and with 130 on Ctrl-C.
    """
    reset_signals()
    forget_changes()
    words = list(sys.argv[1:] if argv is None else argv)
    try:
        app(args=words, prog_name="flightmode")
    except SystemExit as ended:
        if ended.code == _USAGE and not isinstance(ended, CommandExit):
            sys.exit(choose_failure_status(words, _USAGE))
        raise
    except Exception as failure:
        exit_with_error(failure, words)


def exit_with_error(failure: Exception, words: Sequence[str]) -> NoReturn:
    """Print the error of the command line `words`, and exit with the error's status.

    An unexpected exception is reported as FM599, with its traceback.
    """
    as_json = "--json" in takewhile(lambda word: word != "--", words)
    if not isinstance(failure, FlightmodeError):
        unforeseen = UnexpectedError("".join(traceback.format_exception_only(failure)).strip())
        print_error(unforeseen, traceback.format_exception(failure), as_json=as_json)
        sys.exit(choose_failure_status(words, unforeseen.exit_status))
    resumes = not _RESUMING_VERBS.isdisjoint(words[:1])
    is_interrupted = isinstance(failure, StepFailed) or (isinstance(failure, HostUnreachable) and resumes)
    if is_interrupted and failure.hint_text == StepFailed.hint:
        # Verbs that run steps resume where they stopped, so the hint is the same command again.
        failure.hint_text = shlex.join(["flightmode", *words])
    failure.hint_text = _add_config_to_hint(failure.hint_text, words)
    failure.hint_text = _adapt_hint_to_operator(failure.hint_text)
    print_error(failure, (), as_json=as_json)
    sys.exit(choose_failure_status(words, failure.exit_status))


def _adapt_hint_to_operator(hint: str) -> str:
    """Make a node's hint work on the operator's machine, if the command was typed there."""
    if (operator := find_operator_machine()) is None:
        return hint
    if hint.startswith("flightmode "):
        return _add_config_to_hint(hint, ["--config", operator.config])
    return hint if hint.startswith(("sensible-editor ", "ssh ")) else operator.wrap_command(hint)


def _add_config_to_hint(hint: str, words: Sequence[str]) -> str:
    """Add the user's `--config` to a hinted command that takes it, so both use the same cluster."""
    path = _find_config_argument(words)
    is_ours = hint.startswith("flightmode ") and "--config" not in hint and "--help" not in hint
    # Behind `--` begins a command of the user's own.
    if not path or not is_ours or " -- " in hint:
        return hint
    command: Any = typer.main.get_command(app)
    for word in hint.split()[1:]:
        command = getattr(command, "commands", {}).get(word, command)
    takes_it = any("--config" in each.opts for each in command.params)
    return sh(t"{hint:raw} --config {path}") if takes_it else hint


def _find_config_argument(words: Sequence[str]) -> str:
    """Return the last value of `--config` in any of its spellings, or the empty string."""
    path = ""
    for word, following in zip_longest(words, words[1:], fillvalue=""):
        if word == "--":
            break
        if word in ("--config", "-c"):
            path = following
        elif word.startswith(("--config=", "-c")):
            path = word.removeprefix("--config=").removeprefix("-c")
    return path


if __name__ == "__main__":
    run()
