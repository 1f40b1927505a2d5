"""Renders a template string as a shell command, in which each value is quoted unless the template says `:raw`."""

import shlex
from pathlib import PurePath
from string.templatelib import Interpolation, Template


def sh(template: Template) -> str:
    """Return the command: `sh(t"rm -- {path}")`.  Use it for commands that we run, and for those that we suggest.

    A string, a path or a number becomes one word, and a list or a tuple one word for each item.  A nested template
    is spliced in.  `{code:raw}` inserts a string that is already shell code.  Anything else raises TypeError.

    Quoting has no effect inside quotes, a comment or a here-document, so only `:raw` is allowed there.
    `tests/house/test_shell_templates.py` checks that.  A word that begins with `-` is still an option to its program.
    """
    if not isinstance(template, Template):
        raise TypeError(f'sh needs a template string, t"...", and got {type(template).__name__}')
    return "".join(part if isinstance(part, str) else _render_placeholder(part) for part in template)


def _render_placeholder(placeholder: Interpolation[object]) -> str:
    match placeholder.value, placeholder.conversion, placeholder.format_spec:
        case str(code), None, "raw":
            return code
        case Template() as nested, None, "":
            return sh(nested)
        case list(words) | tuple(words), None, "":
            return " ".join(_quote_word(word, placeholder) for word in words)
        case word, None, _:
            return _quote_word(word, placeholder)
    raise TypeError(f"{{{placeholder.expression}!{placeholder.conversion}}}: a shell command takes no conversion")


def _quote_word(word: object, placeholder: Interpolation[object]) -> str:
    """Quote one word.  The TypeError leaves out the value, which may be a secret."""
    spec = placeholder.format_spec
    if isinstance(word, str | PurePath) and not spec:
        return shlex.quote(str(word))
    if isinstance(word, int | float) and not isinstance(word, bool) and spec != "raw":
        return shlex.quote(format(word, spec))
    as_written = f"{placeholder.expression}:{spec}" if spec else placeholder.expression
    raise TypeError(f"{{{as_written}}}: a shell command can't take {type(word).__name__} here")
