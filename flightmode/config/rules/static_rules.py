"""The rules for [app.static]."""

import re
from collections.abc import Iterator
from pathlib import PurePosixPath
from typing import Final

from flightmode.config.problem import ConfigProblem
from flightmode.config.schema import Config

_PREFIX: Final = re.compile(r"/([A-Za-z0-9_~@-][A-Za-z0-9._~@-]{0,63}/){0,8}")


def check_static_settings(config: Config) -> Iterator[ConfigProblem]:
    """Yield the mistakes in [app.static]."""
    for prefix, folder in config.app.static.items():
        key, path = f"app.static.{prefix}", PurePosixPath(folder)
        if not _PREFIX.fullmatch(prefix):
            likely = f"/{prefix.strip('/*')}/"
            likely = likely if _PREFIX.fullmatch(likely) else "/static/"
            text = f'"{prefix}" must be the start of a URL path, with a slash at both ends'
            yield ConfigProblem(key, f'{text}: write "{likely}"')
        elif not folder.strip() or not path.parts:
            text = f'found "{folder}", which would publish your whole project'
            yield ConfigProblem(key, f'{text}: name a folder in it, like "staticfiles"')
        elif path.is_absolute() or ".." in path.parts or "\\" in folder:
            text = f'found "{folder}", must be a folder inside your project'
            yield ConfigProblem(key, f'{text}, like "staticfiles" or "frontend/dist/assets"')
