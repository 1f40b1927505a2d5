"""A process reads flightmode.toml, and hands the settings on to the program that it becomes.

What it takes to read them is a quarter of a steward's memory, and nobody needs it again for months.
"""

import os
import pickle
import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING, NoReturn

if TYPE_CHECKING:
    from flightmode.config import Config


def become(program: str, config: "Config", node: str, words: Sequence[str]) -> NoReturn:
    """The same process as `python -m program SETTINGS WORDS`: systemd goes on to watch it."""
    from flightmode.config.plain import plain

    # Without its flag that closes it: the next program reads it.
    settings = os.memfd_create("flightmode.toml", 0)
    with open(settings, "wb", closefd=False) as file:
        pickle.dump((plain(config), node), file)
    os.lseek(settings, 0, os.SEEK_SET)
    os.execv(sys.executable, [sys.executable, "-m", program, str(settings), *words])


def handed(settings: str) -> tuple["Config", str]:
    """What `become` has handed on: the settings, and the name of the node."""
    with open(int(settings), "rb") as file:
        config, node = pickle.load(file)
    return config, node
