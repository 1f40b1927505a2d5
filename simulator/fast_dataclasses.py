"""Makes frozen dataclasses as fast as ordinary ones, for the simulator.

A frozen dataclass sets each field through `object.__setattr__`, and `dataclasses.replace` inspects
each field.  These two would take a tenth of a run.  Here constructors assign directly.  mypy checks
that no code modifies a value, and so does every run in the tests, which leave the classes frozen.
"""

import dataclasses
import sys
from collections.abc import Callable
from copy import copy
from dataclasses import Field, fields, is_dataclass, make_dataclass
from operator import attrgetter
from types import ModuleType
from typing import Any

_values: dict[type, Callable[[Any], tuple[Any, ...]]] = {}


def thaw(*packages: ModuleType) -> None:
    """All frozen dataclasses of the modules that are loaded, and who replaces parts of them."""
    names = tuple(f"{package.__name__}." for package in packages)
    modules = [module for name, module in sys.modules.items() if name.startswith(names)]
    for module in modules:
        for kind in list(vars(module).values()):
            if isinstance(kind, type) and is_dataclass(kind) and _assigns_only(kind):
                _thaw(kind)
    for module in modules:
        if vars(module).get("replace") is dataclasses.replace:
            vars(module)["replace"] = _replace


def _assigns_only(kind: type) -> bool:
    """Frozen, and its constructor does nothing but set the fields."""
    return "__setattr__" in vars(kind) and not hasattr(kind, "__post_init__")


def _thaw(kind: Any) -> None:
    own: list[tuple[str, Any, Field[Any]]] = [(f.name, f.type, copy(f)) for f in fields(kind)]
    assigning = make_dataclass(kind.__name__, own)
    del kind.__setattr__, kind.__delattr__
    kind.__init__ = vars(assigning)["__init__"]
    if len(own) > 1 and not any(each.kw_only for each in fields(kind)):
        _values[kind] = attrgetter(*(name for name, _, _ in own))


def _replace[T](value: T, /, **changes: Any) -> T:
    """As `dataclasses.replace`."""
    kind = type(value)
    if kind not in _values:
        return dataclasses.replace(value, **changes)  # type: ignore[type-var]
    replaced = kind(*_values[kind](value))
    for name, change in changes.items():
        setattr(replaced, name, change)
    return replaced
