"""Replaces this process with another program, and passes it the parsed flightmode.toml.

The parser's libraries take a quarter of a steward's memory, and are only needed at the start.
"""

import os
import pickle
import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, NoReturn

from flightmode.process.python_module import module_argv

if TYPE_CHECKING:
    from flightmode.config import Config


def exec_module(program: str, config: "Config", node: str, words: Sequence[str], *more: object) -> NoReturn:
    """Exec `python -m program SETTINGS WORDS`, and pass `more` on too.  The pid stays, so systemd keeps watching it."""
    from flightmode.config.plain_objects import to_plain_config

    # No close-on-exec flag, because the next program reads it.
    settings = os.memfd_create("flightmode.toml", 0)
    with open(settings, "wb", closefd=False) as file:
        pickle.dump((to_plain_config(config), node, *more), file)
    os.lseek(settings, 0, os.SEEK_SET)
    os.execv(sys.executable, [*module_argv(program), str(settings), *words])


def load_passed_config(settings: str) -> tuple["Config", str, *tuple[Any, ...]]:
    """Return the settings, the node's name and all else that `exec_module` has passed on."""
    with open(int(settings), "rb") as file:
        config, node, *more = pickle.load(file)
    return config, node, *more
