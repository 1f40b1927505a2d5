"""The verbs of `flightmode`, each imported on first use.

Why: each verb needs only a part of the product, and importing all of it takes a second. That is too
long for an agent that restarts while its lease runs, and for a user who waits for `status`.
"""

import importlib
import re
from collections.abc import Iterator, Mapping
from contextlib import nullcontext
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final

import typer
from typer.core import TyperCommand, TyperGroup

from flightmode.cli.options import find_default_config
from flightmode.daemon.skip_rich_import import hide_rich_module
from flightmode.operations.local.config_file import DEFAULT_CONFIG

_STARTED: Final = "Started by systemd"
HOLD_DRILLS: Final = (
    *("provision", "upgrade", "config", "certs", "passwords", "node", "move", "destroy"),
    *("deploy", "rollback", "restore", "undo", "import", "export", "secrets"),
)
"""The verbs that work on the cluster in steps, between which a drill's guard would see nothing."""


@dataclass(frozen=True, slots=True)
class Verb:
    """Where a verb is defined: a function, or a Typer with verbs of its own."""

    module: str
    attribute: str
    panel: str

    def load_command(self) -> Any:
        """Import the verb, and return it as a click command.  Import errors propagate."""
        with hide_rich_module() if self.panel == _STARTED else nullcontext():
            found = getattr(importlib.import_module(self.module), self.attribute)
        holder = typer.Typer()
        if isinstance(found, typer.Typer):
            holder.add_typer(found, rich_help_panel=self.panel)
        else:
            # A function can't be named like a keyword, so it is `import_`.
            name = self.attribute[:-1] if self.attribute.endswith("_") else None
            holder.command(name, cls=_Command, rich_help_panel=self.panel)(found)
        # A callback makes typer build a group even for a single command.
        holder.callback()(_noop_callback)
        (command,) = typer.main.get_group(holder).commands.values()
        _reflow_help(command)
        if command.name in HOLD_DRILLS:
            _block_drills_while_running(command, command.name)
        return command


def _block_drills_while_running(command: Any, words: str) -> None:
    """Make the command, or each one of a group, keep drills away while it runs."""
    if hasattr(command, "commands"):
        for name, each in command.commands.items():
            _block_drills_while_running(each, f"{words} {name}")
        return
    invoke = command.invoke

    def invoke_holding(context: Any) -> Any:
        given = context.params
        if any(given.get(each) for each in ("plan", "dry_run", "status")):
            return invoke(context)
        from flightmode.parts.drills.operations.hold import hold_drills

        is_urgent = words in ("rollback", "destroy") or bool(given.get("during_flight"))
        with hold_drills(Path(given["config"]), words, is_urgent=is_urgent):
            return invoke(context)

    command.invoke = invoke_holding


def _reflow_help(command: Any) -> None:
    """Join the lines of each paragraph of the help.  Typer would keep the docstring's breaks."""
    command.help = command.help and re.sub(r"(?<=\S)\n(?!Exit status)(?=\S)", " ", command.help)
    for each in getattr(command, "commands", {}).values():
        _reflow_help(each)


def _skip_slow_conversion(options: list[Any]) -> list[Any]:
    """Make the options skip typer's conversion for `--config` and for values that are None.

    Typer imports pydantic to convert options, and that takes longer than `status` itself.
    """
    for option in options:
        option.process_value = partial(_convert_option_value, option)
    return options


def _convert_option_value(option: Any, context: Any, value: Any) -> Any:
    if option.name == "config" and isinstance(value, str | Path):
        return find_default_config() if value is DEFAULT_CONFIG else Path(value)
    if value is not None or option.required or option.multiple or option.nargs != 1:
        return type(option).process_value(option, context, value)
    return option.callback(context, option, None) if option.callback else None


class _Command(TyperCommand):
    """A verb's command, with the faster option conversion of `_skip_slow_conversion`."""

    def get_params(self, ctx: Any) -> list[Any]:
        return _skip_slow_conversion(super().get_params(ctx))


def _noop_callback() -> None:
    """The group around one verb does nothing itself."""


_PLACES: Final = (
    ("Look", "status", "status:status"),
    ("Look", "dashboard", "dashboard:dashboard"),
    ("Look", "preflight", "flight:preflight"),
    ("Look", "alerts", "alerts:alerts"),
    ("Look", "entry", "entry:entry"),
    ("Look", "jobs", "jobs:jobs"),
    ("Look", "incident", "incident:incident"),
    ("Look", "uptime", "incident:uptime"),
    ("Look", "why", "why:why"),
    ("Look", "explain", "explain:explain"),
    ("Look", "logs", "logs:logs"),
    ("Look", "changes", "changes:changes"),
    ("Look", "replay", "why:replay"),
    ("Look", "url", "url_and_psql:url"),
    ("Act", "psql", "url_and_psql:psql"),
    ("Act", "ack", "alerts:ack"),
    ("Act", "first-aid", "first_aid:first_aid"),
    ("Act", "fly", "flight:fly"),
    ("Act", "land", "flight:land"),
    ("Act", "drill", "drill:drill"),
    ("Act", "switchover", "switchover:switchover"),
    ("Act", "failover", "failover:failover"),
    ("Act", "backup", "backup:backup"),
    ("Act", "restore", "restore:restore"),
    ("Act", "undo", "undo:undo"),
    ("Act", "staging", "staging:staging"),
    ("Act", "pause", "pause:pause"),
    ("Act", "resume", "pause:resume"),
    ("Act", "deploy", "deploy:deploy"),
    ("Act", "rollback", "deploy:rollback"),
    ("Act", "run", "run:run"),
    ("Act", "drain", "entry:drain"),
    ("Act", "undrain", "entry:undrain"),
    ("Act", "maintenance", "entry:maintenance"),
    ("Act", "restart", "restart:restart"),
    ("Act", "reload", "restart:reload"),
    ("Act", "reinit", "restart:reinit"),
    ("Build", "demo", "demo:demo"),
    ("Build", "init", "init:init"),
    ("Build", "regain", "regain:regain"),
    ("Build", "adoptable", "adoptable:adoptable"),
    ("Build", "import", "import_export:import_"),
    ("Build", "export", "import_export:export"),
    ("Build", "check", "check:check"),
    ("Build", "provision", "provision:provision"),
    ("Build", "upgrade", "upgrade:upgrade"),
    ("Build", "destroy", "node:destroy"),
    (_STARTED, "agent", "daemons:agent"),
    (_STARTED, "fence", "daemons:fence"),
    (_STARTED, "steward", "daemons:steward"),
    ("Build", "config", "config_certs_passwords:config"),
    ("Build", "certs", "config_certs_passwords:certs"),
    ("Build", "passwords", "config_certs_passwords:passwords"),
    ("Build", "secrets", "secrets:secrets"),
    ("Build", "node", "node:node"),
    ("Build", "move", "move:move"),
    ("Build", "status-page", "status_page:status_page"),
    ("Build", "monitoring", "monitoring:monitoring"),
    ("Build", "people", "people:people"),
    (_STARTED, "proxy", "proxy:app"),
)


def _list_verbs() -> Iterator[tuple[str, Verb]]:
    for panel, name, place in _PLACES:
        module, _, attribute = place.partition(":")
        yield name, Verb(f"flightmode.cli.commands.{module}", attribute, panel)


VERBS: Final[Mapping[str, Verb]] = dict(_list_verbs())
"""All verbs by name, in the order in which the help lists them."""


class _LazyCommands(Mapping[str, Any]):
    """Maps each verb's name to its command.  A lookup imports only that verb."""

    def __getitem__(self, name: str) -> Any:
        return VERBS[name].load_command()

    def __iter__(self) -> Iterator[str]:
        return iter(VERBS)

    def __len__(self) -> int:
        return len(VERBS)


class LazyVerbGroup(TyperGroup):
    """The group of all verbs, for `typer.Typer(cls=…)`."""

    def __init__(self, **settings: Any) -> None:
        super().__init__(**settings)
        self.commands: Any = _LazyCommands()

    def get_params(self, ctx: Any) -> list[Any]:
        """Return the options that come before the verb, such as `--version`."""
        return _skip_slow_conversion(super().get_params(ctx))

    def list_commands(self, ctx: Any) -> list[str]:
        """Return the names of the verbs without importing them."""
        return list(VERBS)
