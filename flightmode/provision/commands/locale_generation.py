"""Finds how to generate a locale of the C library on a database node.  Pure."""

import re
from typing import Final

from flightmode.model.hosts.durable_shell import render_durable_move, render_flush
from flightmode.shell_template import sh

DIRECTORY: Final = "/usr/lib/locale"
LIST: Final = "/etc/locale.gen"
_NAME: Final = re.compile(r"([a-z]{2,3}_[A-Z]{2})(?:\.([\w-]+))?(@[a-z]+)?", re.ASCII)


def find_localedef_recipe(name: str, supported: str) -> tuple[str, str] | None:
    """Return the definition and the character map for localedef, from glibc's list."""
    if not (parts := _NAME.fullmatch(name)):
        return None
    definition = parts[1] + (parts[3] or "")
    for entry, _, charmap in (each.partition(" ") for each in supported.splitlines()):
        is_meant = _normalize_charmap(parts[2]) == _normalize_charmap(charmap) if parts[2] else entry == name
        if is_meant and re.sub(r"\.[^@]*", "", entry) == definition:
            return definition, charmap
    return None


def _normalize_charmap(charmap: str) -> str:
    return re.sub(r"[\W_]", "", charmap).lower()


def build_locale_command(name: str, definition: str, charmap: str) -> str:
    """Return a command for root.  It may be repeated.

    A server that already runs finds a locale only in a directory, not in the archive that
    locale-gen writes.  The list makes an update of the C library generate the locale again.
    """
    place = f"{DIRECTORY}/{name}"
    entry = f"{name} {charmap}"
    generate = t"localedef -i {definition} -f {charmap} {place}.new"
    move = render_durable_move(sh(t"{place}.new"), sh(t"{place}"), is_tree=True)
    return sh(
        t"umask 022 && {{ [ -d {place} ] || {{ {generate} && {move:raw}; }}; }} && "
        t"{{ grep -qsxF {entry} {LIST} || printf '\\n%s\\n' {entry} >> {LIST}; }} && "
        t"{render_flush(LIST):raw}"
    )


USUAL_LOCALE: Final = (
    f"[ ! -e /usr/share/i18n/locales/en_US ] || {{ {build_locale_command('en_US.UTF-8', 'en_US', 'UTF-8')}; }}"
)
"""Generates the locale of most providers.  With the package `locales-all`, it is there already."""
