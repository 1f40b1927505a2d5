"""Reads a program in shell or Lua from a file of this package, and fills in its values."""

import re
from operator import attrgetter
from pathlib import Path
from types import SimpleNamespace
from typing import Final

PLACEHOLDER: Final = re.compile(r"@([a-z][\w.]*)@")
_NOTE: Final = re.compile(r"^ *##.*\n", re.MULTILINE)


def render_program(beside: str, file_name: str, /, **values: object) -> str:
    """Return the program in the folder of `beside`, which is the caller's `__file__`, without its last newline.

    Each `@name@` or `@name.attribute@` becomes that value as it is, so the caller quotes it.
    Lines that begin with `##` are left out.  So a better comment changes no file on a host.
    """
    text = _NOTE.sub("", Path(beside).with_name(file_name).read_text(encoding="utf-8")).removesuffix("\n")
    given = SimpleNamespace(**values)
    return PLACEHOLDER.sub(lambda found: format(attrgetter(found[1])(given)), text)
