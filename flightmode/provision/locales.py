"""The shell command that generates a locale of the C library on a database node.  Pure."""

from shlex import quote
from typing import Final

DIRECTORY: Final = "/usr/lib/locale"
LIST: Final = "/etc/locale.gen"


def build_locale_command(name: str, definition: str, charmap: str) -> str:
    """Return a command for root.  It may be repeated.

    A server that already runs finds a locale only in a directory, not in the archive that
    locale-gen writes.  The list makes an update of the C library generate the locale again.
    """
    place, entry = quote(f"{DIRECTORY}/{name}"), quote(f"{name} {charmap}")
    generate = f"localedef -i {quote(definition)} -f {quote(charmap)} {place}.new"
    return (
        f"umask 022 && {{ [ -d {place} ] || {{ {generate} && mv -T {place}.new {place}; }}; }} && "
        f"{{ grep -qsxF {entry} {LIST} || printf '\\n%s\\n' {entry} >> {LIST}; }} && "
        f"sync {place}/* {place} {LIST}"
    )


USUAL_LOCALE: Final = (
    f"[ ! -e /usr/share/i18n/locales/en_US ] || {{ {build_locale_command('en_US.UTF-8', 'en_US', 'UTF-8')}; }}"
)
"""Generates the locale of most providers.  With the package `locales-all`, it is there already."""
