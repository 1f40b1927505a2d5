"""Builds values of any stored type from its annotations, with every field filled.

Variant 0, 1, 2... each choose the next member of every enumeration and union, and the other truth value.
"""

import dataclasses
import enum
import importlib
import types
import typing
import zlib
from collections.abc import Mapping

_PURPOSES = [
    "add",
    "claim",
    "create",
    "degrade",
    "hand back",
    "hand over",
    "pause",
    "renew",
    "resume",
    "switch over",
    "take back",
    "take up",
    "withdraw",
]
"""The words that eba9a44 writes into `SwapState.purpose`, which it declares as any text."""


def import_type(name):
    module, _, attribute = f"flightmode.{name}".rpartition(".")
    return getattr(importlib.import_module(module), attribute)


def list_samples(kind):
    """Return enough variants to have each choice once."""
    samples = []
    variants = 2
    while len(samples) < variants:
        builder = _Builder(len(samples), {})
        samples.append(builder.build(kind, ""))
        variants = max(variants, builder.most_choices)
    return samples


def build_sample(kind, variant=0, given=None):
    """`given` has the values of those types that are not to be built."""
    return _Builder(variant, given or {}).build(kind, "")


@dataclasses.dataclass
class _Builder:
    variant: int
    given: dict
    most_choices: int = 0

    def choose(self, choices):
        self.most_choices = max(self.most_choices, len(choices))
        return choices[self.variant % len(choices)]

    def build(self, kind, name):
        origin = typing.get_origin(kind)
        arguments = typing.get_args(kind)
        if kind in self.given:
            return self.given[kind]
        if origin in (typing.Union, types.UnionType):
            return self.build(self.choose([member for member in arguments if member is not type(None)]), name)
        if origin is typing.Literal:
            return self.choose(arguments)
        if origin is tuple:
            members = arguments[:1] if Ellipsis in arguments else arguments
            return tuple(self.build(member, f"{name}-{at}") for at, member in enumerate(members))
        if origin in (dict, Mapping):
            return {self.build(arguments[0], name): self.build(arguments[1], name)}
        if (kind, name) == (str, "purpose"):
            return self.choose(_PURPOSES)
        if kind in (str, typing.Any):
            return f"the {name}"
        if issubclass(kind, enum.Enum):
            return self.choose(list(kind))
        if dataclasses.is_dataclass(kind):
            hints = typing.get_type_hints(kind)
            return kind(**{field.name: self.build(hints[field.name], field.name) for field in dataclasses.fields(kind)})
        number = zlib.crc32(name.encode()) % 9000 + 1000
        if kind is bool:
            return (number + self.variant) % 2 == 0
        return number + 0.5 if kind is float else kind(number)
