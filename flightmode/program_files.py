"""Reads a program in shell or Lua from a file of this package, and fills in its values."""

import re
from operator import attrgetter
from pathlib import Path
from string.templatelib import Interpolation, Template
from types import SimpleNamespace
from typing import Final

from flightmode.shell_template import sh

PLACEHOLDER: Final = re.compile(r"@([a-z][\w.]*(?::raw|:d)?)@")
_NOTE: Final = re.compile(r"^ *##.*\n", re.MULTILINE)


def render_program(beside: str, file_name: str, /, **values: object) -> str:
    """Return the program in the folder of `beside`, which is the caller's `__file__`, without its last newline.

    Each `@name@` or `@name.attribute@` is filled in as `sh` does it: the value is quoted, unless the file says
    `@name:raw@`.  `@name:d@` takes only an integer, so it may stand inside quotes.  Give a Lua program only numbers.
    Lines that begin with `##` are left out.  So a better comment changes no file on a host.
    """
    text = _NOTE.sub("", Path(beside).with_name(file_name).read_text(encoding="utf-8")).removesuffix("\n")
    given = SimpleNamespace(**values)

    def fill_in(placeholder: re.Match[str]) -> str:
        name, _, spec = placeholder[1].partition(":")
        return sh(Template(Interpolation(attrgetter(name)(given), name, None, spec)))

    return PLACEHOLDER.sub(fill_in, text)
