"""Chooses the copy's locale, and finds out whether it treats text as the source's does.

A name does not tell.  `en_US.UTF-8` sorts in one way before glibc 2.28, in another way since then,
and by bytes with musl.  So both sides get the same words to sort.
"""

import re
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from psycopg import sql

from flightmode import process
from flightmode.parts.imports.postgres.connections import fetch_rows
from flightmode.parts.imports.postgres.copy_database_settings import LOCALES
from flightmode.parts.imports.postgres.fact_types import ImportRequest, SourceFacts, TargetFacts, TextSample
from flightmode.postgres.sql.connection import Connection
from flightmode.provision.commands.locale_generation import find_localedef_recipe

ACCEPT: Final = "To import it anyway, add --accept locale"
_SUPPORTED: Final = Path("/usr/share/i18n/SUPPORTED")
_ASCII: Final = ("C", "POSIX")
"""Locales that know only the letters A to Z.  C.UTF-8 sorts like them, and knows all letters."""
_BUILT_IN: Final = {"C": "C", "POSIX": "C", "C.UTF-8": "C.UTF-8", "C.UTF8": "C.UTF-8"}
_WITHOUT_ICU: Final = ("SQL_ASCII", "MULE_INTERNAL", "EUC_JIS_2004", "LATIN10", "WIN874")
_SAMPLE: Final = """
WITH here AS (SELECT current_setting('server_encoding') AS encoding,
  pg_encoding_max_length(pg_char_to_encoding(current_setting('server_encoding'))) = 1 AS is_narrow),
letters AS (
  SELECT chr(code) AS letter FROM here, generate_series(32, 1119) AS code WHERE code < 127
    OR encoding = 'UTF8' AND (code BETWEEN 192 AND 302 OR code BETWEEN 945 AND 961 OR code > 1039)
  UNION ALL SELECT convert_from(set_byte(decode('00', 'hex'), 0, code), encoding::name)
    FROM here, generate_series(192, 255) AS code WHERE is_narrow),
words AS (SELECT concat(before, letter, after) COLLATE "default" AS word FROM letters,
  (VALUES ('', ''), ('a', 'b'), ('c', 'z'), ('1', '1')) AS around (before, after))
SELECT array_agg(convert_to(word, encoding::name) ORDER BY word),
  md5(string_agg(concat(upper(word), lower(word), word ~ '^[[:alpha:]]+$',
    to_tsvector('simple', word)), ' ' ORDER BY word COLLATE "C"))
FROM words, here
"""
"""Has only old letters, so that a later version of Unicode alone makes no difference."""


@dataclass(frozen=True, slots=True)
class ImportLocale:
    """The rules for text of the new database."""

    collate: str
    ctype: str
    icu: str | None = None
    icu_rules: str | None = None
    builtin: str | None = None

    def build_options(self) -> sql.Composable:
        """Return it as options of CREATE DATABASE."""
        options = {
            "LC_COLLATE": self.collate,
            "LC_CTYPE": self.ctype,
            "LOCALE_PROVIDER": "icu" if self.icu else "builtin" if self.builtin else "libc",
            "ICU_LOCALE": self.icu,
            "ICU_RULES": self.icu_rules,
            "BUILTIN_LOCALE": self.builtin,
        }
        return sql.SQL(" ").join(sql.SQL("{} {}").format(sql.SQL(name), text) for name, text in options.items() if text)


async def sample_locale_behavior(link: Connection) -> TextSample:
    """Ask a database to sort some words, to change their case, and to index them for a search."""
    return TextSample(*(await fetch_rows(link, _SAMPLE))[0])


def list_localedef_recipes(theirs: SourceFacts) -> dict[str, tuple[str, str]]:
    """Return the recipe of each locale of the source that this machine can generate."""
    supported = _SUPPORTED.read_text() if _SUPPORTED.exists() else ""
    names = (theirs.locale, theirs.ctype, *(theirs.settings.get(each, "") for each in LOCALES))
    return {name: found for name in names if (found := find_localedef_recipe(name, supported))}


async def has_same_sort_order(theirs: SourceFacts, recipe: tuple[str, str] | None) -> bool:
    """Whether our C library sorts as the source does.  The locale is generated only for this."""
    if recipe is None or theirs.is_icu or theirs.builtin:
        return False
    with tempfile.TemporaryDirectory() as directory:
        words, result = Path(directory, "words"), Path(directory, "sorted")
        expected = b"".join(each + b"\n" for each in theirs.sample.order)
        words.write_bytes(expected)  # noqa: ASYNC240
        generate = ["/usr/bin/localedef", "-i", recipe[0], "-f", recipe[1], f"{directory}/trial"]
        environment = {"LOCPATH": directory, "LC_ALL": "trial", "PATH": "/usr/bin:/bin"}
        for argv in (generate, ["/usr/bin/sort", f"--output={result}", str(words)]):
            if (await process.run_program(argv, environment)).status != 0:
                return False
        return result.read_bytes() == expected  # noqa: ASYNC240


def _find_same_locale(theirs: SourceFacts, ours: TargetFacts) -> ImportLocale | None:
    """Return a locale with the source's rules, if the nodes have one or can generate it."""
    ctype = _BUILT_IN.get(theirs.ctype.upper())
    if not (ctype := ctype or (theirs.ctype if theirs.ctype in ours.recipes else None)):
        return None
    if theirs.is_icu:
        has_icu = "und-x-icu" in ours.collations
        collate = ctype if ctype == "C.UTF-8" else "C"
        return ImportLocale(collate, ctype, theirs.locale, theirs.icu_rules) if has_icu else None
    if theirs.builtin:
        return ImportLocale("C", ctype, builtin=theirs.builtin)
    if plain := _BUILT_IN.get(theirs.locale.upper()):
        return ImportLocale(plain, ctype)
    if ours.sorts_alike:
        return ImportLocale(theirs.locale, ctype)
    order = [*theirs.sample.order]
    return ImportLocale("C", ctype) if order and order == sorted(order) else None


def choose_locale(theirs: SourceFacts, ours: TargetFacts) -> ImportLocale:
    """Choose the source's rules, or else the nearest that every node has: its language of ICU."""
    if same := _find_same_locale(theirs, ours):
        return same
    libc = "C.UTF-8" if theirs.encoding == "UTF8" else "C"
    language = re.match(r"[a-z]{2,3}(_[A-Z]{2})?(?=[.@]|$)", theirs.locale)
    has_icu = "und-x-icu" in ours.collations and theirs.encoding not in _WITHOUT_ICU
    if not has_icu or not (theirs.is_icu or language):
        return ImportLocale(libc, libc)
    named = language[0].replace("_", "-") if language and not theirs.is_icu else theirs.locale
    return ImportLocale(libc, libc, named, theirs.icu_rules)


def list_needed_locales(theirs: SourceFacts, ours: TargetFacts) -> dict[str, tuple[str, str]]:
    """Return the recipe of each locale that every database node needs before the import."""
    locale = choose_locale(theirs, ours)
    names = (locale.collate, locale.ctype, *(theirs.settings.get(each, "") for each in LOCALES))
    return {name: ours.recipes[name] for name in names if name in ours.recipes}


def describe_locale_change(theirs: SourceFacts, ours: TargetFacts) -> str:
    """Say how the copy would treat text differently.  Empty if it would not."""
    if _find_same_locale(theirs, ours):
        return ""
    locale = choose_locale(theirs, ours)
    nearest = f"ICU's {locale.icu}" if locale.icu else locale.collate
    text = (
        f"This cluster has no locale with the rules that {theirs.locale} has on the source. The "
        f"nearest is {nearest}, so ORDER BY can differ, as can the upper and lower case of letters."
    )
    if locale.ctype == "C" and theirs.ctype not in _ASCII:
        which = "Text search" if locale.icu else "lower(), upper(), ILIKE and text search"
        text += f" {which} will know only the letters A to Z."
    return text


def find_locale_obstacles(theirs: SourceFacts, ours: TargetFacts, request: ImportRequest) -> Iterator[str]:
    """Yield the change of the locale, unless the operator has accepted it."""
    if "locale" not in request.accept and (change := describe_locale_change(theirs, ours)):
        yield f"{change} {ACCEPT}."
