"""The verbs of `flightmode`, each imported on first use.

Why: each verb needs only a part of the product, and importing all of it takes a second. That is too
long for an agent that restarts while its lease runs, and for a user who waits for `status`.
"""

import importlib
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final

import typer
from typer.core import TyperCommand, TyperGroup

from flightmode.cli.options import find_default_config
from flightmode.cli.require_keys import require_keys
from flightmode.operations.local.config_file import DEFAULT_CONFIG

_HIDDEN: Final = "Older names"
"""These verbs still work, but the help does not list them."""
HOLD_DRILLS: Final = (
    *("provision", "upgrade", "config", "certs", "passwords", "node", "move", "destroy"),
    *("deploy", "rollback", "restore", "undo", "import", "export", "secrets", "env"),
)
"""The verbs that work on the cluster in steps, between which a drill's guard would see nothing."""


@dataclass(frozen=True, slots=True)
class Verb:
    """Where a verb is defined: a function, or a Typer with verbs of its own."""

    name: str
    module: str
    attribute: str
    panel: str

    def load_command(self) -> Any:
        """Import the verb, and return it as a click command.  Import errors propagate."""
        found = getattr(importlib.import_module(self.module), self.attribute)
        holder = typer.Typer()
        if isinstance(found, typer.Typer):
            holder.add_typer(found, rich_help_panel=self.panel)
        else:
            holder.command(self.name, cls=_Command, rich_help_panel=self.panel, hidden=self.panel == _HIDDEN)(found)
        # A callback makes typer build a group even for a single command.
        holder.callback()(_noop_callback)
        (command,) = typer.main.get_group(holder).commands.values()
        _tidy_help(command)
        if command.name in HOLD_DRILLS:
            _block_drills_while_running(command, command.name)
        _require_keys_first(command)
        return command


def _require_keys_first(command: Any) -> None:
    """Make the command, or each one of a group, refuse a copy of the cluster's directory that has no keys."""
    if hasattr(command, "commands"):
        for each in command.commands.values():
            _require_keys_first(each)
        return
    invoke = command.invoke

    def invoke_with_keys(context: Any) -> Any:
        require_keys(context)
        return invoke(context)

    command.invoke = invoke_with_keys


def _block_drills_while_running(command: Any, words: str) -> None:
    """Make the command, or each one of a group, keep drills away while it runs."""
    if hasattr(command, "commands"):
        for name, each in command.commands.items():
            _block_drills_while_running(each, f"{words} {name}")
        return
    invoke = command.invoke

    def invoke_holding(context: Any) -> Any:
        given = context.params
        if words == "env list" or any(given.get(each) for each in ("plan", "dry_run", "status")):
            return invoke(context)
        from flightmode.parts.drills.operations.hold_off_drills import hold_drills

        is_urgent = words in ("rollback", "destroy") or bool(given.get("during_flight"))
        with hold_drills(Path(given["config"]), words, is_urgent=is_urgent):
            return invoke(context)

    command.invoke = invoke_holding


def _tidy_help(command: Any) -> None:
    """Join the lines of each paragraph of the help, keep its brackets, and give flags no type."""
    command.help = command.help and re.sub(r"(?<=\S)\n(?!Exit status)(?=\S)", " ", command.help)
    # Typer reads help as Rich's markup, and would drop a table's name like [app] as an unknown style.
    for documented in (command, *command.params):
        documented.help = documented.help and documented.help.replace("[", r"\[")
    get_params = command.get_params
    command.get_params = lambda context: _hide_flag_types(get_params(context))
    for each in getattr(command, "commands", {}).values():
        _tidy_help(each)


def _hide_flag_types(options: list[Any]) -> list[Any]:
    for option in options:
        if getattr(option, "is_flag", False):
            option.metavar = ""
    return options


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


_PANELS: Final = {
    "Start here": "init provision deploy status logs flight:preflight restore upgrade",
    "Find out what happened": "explain why queries dashboard incident incident:uptime why:check-journal",
    "Alerts and flights": "people alerts alerts:ack flight:fly flight:land drill status-page monitoring",
    "Your data": "url_and_psql:psql url_and_psql:url backup changes undo first-aid staging "
    "import_export:import import_export:export",
    "Your application and its web traffic": "releases deploy:rollback env ci run jobs entry entry:drain "
    "entry:undrain entry:maintenance",
    "Failover": "switchover failover pause pause:resume restart restart:reload restart:reinit",
    "Settings and secrets": "check config_certs_passwords:config config_certs_passwords:certs "
    "config_certs_passwords:passwords secrets regain",
    "Machines": "demo adoptable node move node:destroy",
    "Started by systemd": "proxy daemons:agent daemons:fence daemons:steward",
    _HIDDEN: "why:replay",
}
"""The verbs by subject, each as `module:verb`.  A verb alone is in the module of its name."""
_ATTRIBUTES: Final = {"import": "import_", "proxy": "app", "replay": "check_journal"}
"""The verbs whose function has another name."""


def _list_verbs() -> Iterator[tuple[str, Verb]]:
    for panel, places in _PANELS.items():
        for place in places.split():
            module, name = place.partition(":")[0].replace("-", "_"), place.rpartition(":")[2]
            attribute = _ATTRIBUTES.get(name, name.replace("-", "_"))
            yield name, Verb(name, f"flightmode.cli.commands.{module}", attribute, panel)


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
        return _hide_flag_types(_skip_slow_conversion(super().get_params(ctx)))

    def list_commands(self, ctx: Any) -> list[str]:
        """Return the names of the verbs without importing them."""
        return list(VERBS)
