"""Reads which roles a statement about roles is for, and which memberships it gives.  Pure."""

import re
from collections.abc import Iterator
from itertools import pairwise, product
from typing import Final

_TOKEN: Final = re.compile(r"""'(?:[^']|'')*'|"(?:[^"]|"")+"|[^\s,'"=]+|,""")
_ROLE: Final = ("role", "user", "group")


class RoleStatement:
    """One statement, from its first word on.  A form that it does not know gives nothing."""

    def __init__(self, text: str) -> None:
        self._words = [each if each[0] in "'\"" else each.lower() for each in _TOKEN.findall(text)]

    def gives_attribute(self, role: str, attribute: str) -> bool:
        return self._is_about(_ROLE, role) and attribute in self._words[3:] and "set" not in self._words

    def gives_database(self, role: str, database: str) -> bool:
        owners = (at + 1 + (self._words[at + 1 : at + 2] == ["to"]) for at in self._find_word("owner"))
        return self._is_about(("database",), database) and any(self._read_names(at) == [role] for at in owners)

    def is_setting_of(self, name: str) -> bool:
        """Whether it is about the role or the database with this name."""
        in_databases = [each for at in self._find_word("database") for each in self._read_names(at + 1)]
        return self._is_about((*_ROLE, "database"), name) or (self._is_about(_ROLE, "all") and name in in_databases)

    def gives_membership(self, member: str, role: str, *, is_admin: bool) -> bool:
        return any(each in ((member, role, True), (member, role, is_admin)) for each in self._list_memberships())

    def _list_memberships(self) -> Iterator[tuple[str, str, bool]]:
        """Yield each member and role, and whether the member may pass that role on."""
        words = self._words
        if words[:1] == ["grant"]:
            roles = self._read_names(1)
            if words[2 * len(roles) :][:1] == ["to"]:
                is_admin = not {("admin", "option"), ("admin", "true")}.isdisjoint(pairwise(words))
                yield from product(self._read_names(2 * len(roles) + 1), roles, [is_admin])
        elif len(words) > 2 and words[1] in _ROLE and "set" not in words:
            own = self._read_names(2)
            for at in self._find_word(*_ROLE, "admin"):
                if words[at - 1] == "in":
                    yield from product(own, self._read_names(at + 1), [False])
                elif words[at - 1] != "drop":
                    yield from product(self._read_names(at + 1), own, [words[at] == "admin"])

    def _is_about(self, kinds: tuple[str, ...], name: str) -> bool:
        return len(self._words) > 2 and self._words[1] in kinds and self._read_names(2) == [name]

    def _find_word(self, *wanted: str) -> list[int]:
        """Return where these key words are, after the statement's own name."""
        return [at for at, word in enumerate(self._words) if at > 2 and word in wanted]

    def _read_names(self, at: int) -> list[str]:
        """Read a list with commas."""
        names = []
        for place in range(at, len(self._words), 2):
            word = self._words[place]
            names.append(word[1:-1].replace('""', '"') if word.startswith('"') else word)
            if self._words[place + 1 : place + 2] != [","]:
                break
        return names
