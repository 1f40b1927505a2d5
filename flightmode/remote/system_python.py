"""Runs one of our modules on a machine, with the system's own Python."""

import inspect
from types import ModuleType
from typing import Final

SYSTEM_PYTHON: Final = "/usr/bin/python3"


def module_source_argv(module: ModuleType) -> list[str]:
    """Return the words that run the module's source.  It may import only the standard library."""
    return [SYSTEM_PYTHON, "-I", "-c", inspect.getsource(module)]
