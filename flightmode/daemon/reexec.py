"""Replaces this process with another program, and passes it the parsed flightmode.toml.

The parser's libraries take a quarter of a steward's memory, and are only needed at the start.
"""

import os
import pickle
import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING, NoReturn

if TYPE_CHECKING:
    from flightmode.config import Config


def exec_module(program: str, config: "Config", node: str, words: Sequence[str]) -> NoReturn:
    """Exec `python -m program SETTINGS WORDS`.  The pid stays, so systemd keeps watching it."""
    from flightmode.config.plain_objects import to_plain_config

    # No close-on-exec flag, because the next program reads it.
    settings = os.memfd_create("flightmode.toml", 0)
    with open(settings, "wb", closefd=False) as file:
        pickle.dump((to_plain_config(config), node), file)
    os.lseek(settings, 0, os.SEEK_SET)
    os.execv(sys.executable, [sys.executable, "-m", program, str(settings), *words])


def load_passed_config(settings: str) -> tuple["Config", str]:
    """Return the settings and the node's name that `exec_module` has passed on."""
    with open(int(settings), "rb") as file:
        config, node = pickle.load(file)
    return config, node
