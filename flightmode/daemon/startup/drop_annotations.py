"""Frees the type annotations of functions, which only a type checker reads.

Python keeps the annotations of each function as a second function with its own code (PEP 649).  That is a tenth of a
large process.  They are freed after each module, so that the next one reuses the memory: freed at the end, it would
stay with the process as holes in the heap.

A decorator still sees the annotations, and classes keep theirs, so dataclasses, pydantic and cattrs work as usual.
"""

import sys
from importlib import machinery
from types import FunctionType, ModuleType
from typing import Final

_PACKAGES: Final = frozenset(
    {
        *("aiohttp", "anyio", "cattrs", "click", "cryptography", "flightmode", "h11", "idna", "multidict"),
        *("prometheus_client", "psycopg", "pydantic", "pydantic_core", "starlette", "structlog", "uvicorn", "yarl"),
    }
)
"""The large packages, of which none reads a function's annotations after the import of its module."""
_VERBS: Final = "flightmode.cli"
"""Typer builds a verb's options from its annotations, and the hint of an error may load any verb."""


def drop_function_annotations() -> None:
    """Free them in the modules that are loaded, and in all later ones.  Call it before the large imports."""
    loaders = (
        (machinery.ExtensionFileLoader, machinery.EXTENSION_SUFFIXES),
        (_DroppingLoader, machinery.SOURCE_SUFFIXES),
        (machinery.SourcelessFileLoader, machinery.BYTECODE_SUFFIXES),
    )
    sys.path_hooks.insert(0, machinery.FileFinder.path_hook(*loaders))
    sys.path_importer_cache.clear()
    for name, module in list(sys.modules.items()):
        _drop_in_module(name, module)


class _DroppingLoader(machinery.SourceFileLoader):
    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        _drop_in_module(self.name, module)


def _drop_in_module(name: str, module: ModuleType | None) -> None:
    if module is None or name.partition(".")[0] not in _PACKAGES or name.startswith(_VERBS):
        return
    for member in list(vars(module).values()):
        # Unlike isinstance(), this runs no code of a lazy proxy, such as structlog's loggers.
        if issubclass(type(member), type) and member.__module__ == name:
            for attribute in vars(member).values():
                _drop_in_function(name, attribute)
        else:
            _drop_in_function(name, member)


def _drop_in_function(module_name: str, member: object) -> None:
    """Ignore anything but a function of that module, or a descriptor around one."""
    if type(member) is FunctionType:
        if member.__module__ == module_name:
            member.__annotate__ = None
    elif type(member) is property:
        _drop_in_function(module_name, member.fget)
    elif type(member) is classmethod or type(member) is staticmethod:
        _drop_in_function(module_name, member.__func__)
