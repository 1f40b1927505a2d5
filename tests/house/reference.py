"""Generates the reference pages from the code: `python -m tests.house.reference DIRECTORY`.

tests/unit/test_reference.py fails if a page is out of date.  `site_pages` repeat `--help`, `explain` and OpenAPI,
so the repository has no copy of them: manual.py adds them to the site.
"""

import importlib
import inspect
import pkgutil
import sys
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Any, Final, get_args

import typer

import flightmode
from flightmode.cli import options
from flightmode.cli.main import app
from flightmode.config.text.settings_reference import render_reference_page
from flightmode.errors import FlightmodeError, all_error_classes
from tests.house import api_reference as api
from tests.house import metrics_reference, secrets_table
from tests.house import proxy_metrics_reference as of_proxy

_MADE: Final = "<!-- Made by `python -m tests.house.reference`; not edited by hand. -->"

_EXITS: Final = {
    0: "Done; or yes.",
    1: "No: the cluster failed or refused to do it, or no node accepts writes. "
    "With `status --strict`: the cluster is not healthy. With `replay`: the decisions differ.",
    2: "The command line has an unknown verb, option or value.",
    3: "Done in part: `undo`, `restore --table`, `import`, `first-aid` or `upgrade --postgres` says what is missing.",
    125: "`flightmode run` itself has failed, with any error or a wrong command line. "
    "Otherwise it exits with the status of your command.",
    129: "The terminal was closed during a restore (SIGHUP). The unfinished copy is deleted.",
    130: "Interrupted by Ctrl-C. A request that was already sent stays open.",
    143: "A restore got SIGTERM. The unfinished copy is deleted.",
}
"""The exit statuses that don't come from `sysexits.h`."""


@cache
def pages() -> dict[str, str]:
    """File name -> content, below docs/reference/."""
    return {
        "configuration.md": render_reference_page(),
        "metrics.md": metrics_reference.render_metrics_docs() + of_proxy.render_metrics_docs(),
        "exit-codes.md": exit_codes(),
        "api.md": api.render_user_routes(),
    }


def site_pages() -> dict[str, str]:
    """Path in the site -> content, for the pages that only the built site has."""
    return {
        "reference/cli.md": commands(),
        "reference/errors.md": errors(),
        "reference/api-routes.md": api.render_all_routes(),
    }


# ------------------------------------------------------------------------- errors


def known_errors() -> list[type[FlightmodeError]]:
    """Return the error classes of all of Flightmode's packages."""
    for module in pkgutil.walk_packages(flightmode.__path__, "flightmode."):
        if not module.name.endswith("__main__"):
            importlib.import_module(module.name)
    ours = (each for each in all_error_classes() if each.__module__.startswith("flightmode."))
    # A pure base class is never raised or reported, and has no code of its own.
    return [each for each in ours if "code" in vars(each) or not each.__subclasses__()]


def errors() -> str:
    """Render the site's list of error codes."""
    rows = [
        f"- `{each.code}`{' (again)' if each.retry else ''}: {_meaning(each)} `{each.hint}`" for each in known_errors()
    ]
    return "\n".join(
        [
            "# Errors",
            "",
            _MADE,
            "",
            "Every error has a code that does not change. "
            "The first digit only hints at the subject: 1 etcd, 2 PostgreSQL, "
            "3 the fence, 4 flightmode.toml and its files, 5 the command line and the API, "
            "6 a node's decisions, 7 the proxy, 8 other machines over ssh, 9 backups. "
            "Nodes show the codes from FM601 to FM699 in `flightmode status` when a person is "
            "needed. Exit status: [exit-codes.md](exit-codes.md).",
            "",
            "*Again*: trying again may help. Each line ends with the command to type next.",
            "",
            *rows,
            "",
        ]
    )


def _meaning(kind: type[FlightmodeError]) -> str:
    text = inspect.cleandoc(kind.__doc__ or "").partition("\n\n")[0]
    return " ".join(text.split())


def exit_codes() -> str:
    """docs/reference/exit-codes.md."""
    by_status: dict[int, list[str]] = {}
    for each in known_errors():
        by_status.setdefault(each.exit_status, []).append(each.code)
    rows = [
        f"| {status} | {_EXITS.get(status, _SYSEXITS.get(status, ''))} | "
        f"{', '.join(dict.fromkeys(by_status.get(status, [])))} |"
        for status in sorted({*by_status, *_EXITS})
    ]
    return "\n".join(
        [
            "# Exit status of `flightmode`",
            "",
            _MADE,
            "",
            "Statuses from 64 up follow `sysexits.h`. With `--json` an error is one JSON "
            'object on standard error: `{"error": {"code", "message", "retry", "hint"}}`; '
            "a bug in Flightmode, FM599, also has a `trace`. Status 2 always prints plain text.",
            "",
            "| status | meaning | errors |",
            "|---|---|---|",
            *rows,
            "",
        ]
    )


_SYSEXITS: Final = {
    64: "The command is used wrongly.",
    65: "The data are invalid.",
    66: "A required file is missing or can't be read.",
    69: "A required service or program is missing or does not answer.",
    70: "A fault inside Flightmode.",
    71: "The operating system refused something.",
    72: "A system file is missing.",
    73: "A file or directory can't be created: it exists, or permission is denied.",
    74: "Reading or writing failed.",
    75: "Not now: try again later.",
    76: "The other side uses another protocol.",
    77: "Not allowed.",
    78: "The configuration is wrong.",
}


# ------------------------------------------------------------------------- commands


_SHARED: Final = frozenset(
    get_args(each)[1].help for each in (options.ConfigPath, options.NodeName, options.AsJson, options.TlsDirectory)
)


def commands() -> str:
    """Render the site's list of commands."""
    group: Any = typer.main.get_command(app)
    parts = [
        "# Commands",
        _MADE,
        "Every verb takes `--help`. Each verb lists which of these shared options it takes:",
        "\n".join(f"- {_spelt(each)}: {each.help}{_also(each)}" for each in _shared(group)),
        "Exit status: [exit-codes.md](exit-codes.md).",
    ]
    for name, command in group.commands.items():
        parts += () if command.hidden else _command(name, command)
    # The help's brackets are escaped for the terminal.
    return "\n\n".join(parts).replace(r"\[", "[") + "\n"


def _command(name: str, command: Any) -> Iterator[str]:
    arguments = [each for each in command.params if each.param_type_name == "argument"]
    words = " ".join(_metavar(each) for each in arguments)
    yield f"## `flightmode {name}{f' {words}' if words else ''}`"
    yield inspect.cleandoc(command.help or "")
    own = [
        f"- {_spelt(each)}{_default(each)}: {each.help}"
        for each in command.params
        if not _is_shared(each) and not getattr(each, "hidden", False)
    ]
    if own:
        yield "\n".join(own)
    shared = ", ".join(f"`{each.opts[0]}`" for each in command.params if _is_shared(each))
    if shared:
        yield f"Also {shared}."
    for word, each in getattr(command, "commands", {}).items():
        yield from _command(f"{name} {word}", each)


def _metavar(argument: Any) -> str:
    word = str(argument.metavar or argument.name.upper()).strip("[]")
    return word if argument.required else f"[{word}]"


def _spelt(parameter: Any) -> str:
    if parameter.param_type_name == "argument":
        return f"`{parameter.name.upper()}`"
    return ", ".join(f"`{each}`" for each in parameter.opts)


def _default(parameter: Any) -> str:
    if parameter.required:
        return " (required)"
    value = parameter.default
    return "" if value in (None, False, ()) or callable(value) else f" (`{value}`)"


def _is_shared(parameter: Any) -> bool:
    """Whether it is one of `cli/options.py`, and means the same for each verb."""
    return parameter.help in _SHARED


def _shared(group: Any) -> list[Any]:
    """Return each shared option once."""
    found = (each for command in group.commands.values() for each in command.params)
    return list({each.help: each for each in found if _is_shared(each)}.values())


def _also(parameter: Any) -> str:
    """Describe the option's environment variable and its default, if it has them."""
    named = "" if parameter.envvar is None else f" Or set `{parameter.envvar}`."
    return f"{named}{_default(parameter)}"


def write(directory: Path) -> None:
    """Write all pages."""
    directory.mkdir(parents=True, exist_ok=True)
    for name, text in pages().items():
        (directory / name).write_text(text)


if __name__ == "__main__":
    write(Path(sys.argv[1] if len(sys.argv) > 1 else "docs/reference"))
    secrets_table.PAGE.write_text(secrets_table.fill_page())
