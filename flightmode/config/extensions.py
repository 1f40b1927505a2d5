"""Checks `postgres.extensions` of flightmode.toml."""

import difflib
from collections.abc import Iterator

from flightmode.config.problem import ConfigProblem
from flightmode.config.schema import Config
from flightmode.model.postgres.extension_catalog import KNOWN, OWN_PACKAGE


def check_extension_names(config: Config) -> Iterator[ConfigProblem]:
    """Refuse a name whose package is unknown."""
    for name in config.postgres.extensions:
        if name in KNOWN or OWN_PACKAGE.fullmatch(name):
            continue
        similar = difflib.get_close_matches(name.lower(), KNOWN, n=1, cutoff=0.75)
        guess = f'did you mean "{similar[0]}"? Otherwise ' if similar else ""
        text = f'found "{name}", whose package Flightmode does not know: {guess}name the package '
        yield ConfigProblem("postgres.extensions", text + 'itself, like "postgresql-{major}-semver"')
