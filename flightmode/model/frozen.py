"""The decorator of the model's values."""

from dataclasses import FrozenInstanceError, dataclass, field, fields
from typing import Any, NoReturn, TypeVar, dataclass_transform

T = TypeVar("T")


@dataclass_transform(frozen_default=True, field_specifiers=(field,))
def frozen(kind: type[T]) -> type[T]:
    """Like `dataclass(frozen=True, slots=True)`, with less memory.

    Each process loads hundreds of these classes.  Python compiles three methods for each that all can
    share.  Two of them also keep alive the class from before it got its slots.
    """
    made: Any = dataclass(frozen=True, slots=True, repr=False)(kind)
    made.__setattr__ = made.__delattr__ = _refuse_change
    if "__weakref__" in vars(made):
        del made.__weakref__  # Debian 12's Python copies it from the old class, which then stays too.
    if "__repr__" not in vars(made):
        made.__repr__ = _format_value
    return made  # type: ignore[no-any-return]


def _refuse_change(_: object, name: str, *__: object) -> NoReturn:
    raise FrozenInstanceError(f"cannot change field {name!r}")


def _format_value(value: Any) -> str:
    shown = (f"{each.name}={getattr(value, each.name)!r}" for each in fields(value) if each.repr)
    return f"{type(value).__qualname__}({', '.join(shown)})"
