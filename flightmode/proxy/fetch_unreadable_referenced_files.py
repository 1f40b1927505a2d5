"""Gives a node's proxy copies of the files that flightmode.toml names and its user can't open.

It asks for them whenever it reads its settings.  So an edit on the host counts at the next reload.
"""

import hashlib
import json
import os
import socket
from base64 import b64decode
from collections.abc import Callable
from functools import cache
from pathlib import Path
from typing import Any, Final

from pydantic import BaseModel

from flightmode.config import Config
from flightmode.errors import FileMissing
from flightmode.model.node_users import PROXY_FILES_SOCKET, PROXY_FILES_UNIT
from flightmode.pki.private_files import make_private_directory, write_private

_ANSWER_S: Final = 30.0


def use_file_copies(config: Config, run_dir: Path, sender: str = PROXY_FILES_SOCKET) -> Config:
    """Return the settings with a copy in the place of each such file.  Raises FileMissing."""
    if not os.access(sender, os.W_OK):
        return config
    fetch = cache(lambda: _fetch_files(sender))

    def locate_file(path: Path) -> Path:
        if os.access(path, os.R_OK):
            return path
        if (content := fetch().get(os.path.normpath(path))) is None:
            hint = f"journalctl -u '{PROXY_FILES_UNIT}@*'"
            raise FileMissing(f"the proxy can't get {path}", hint=hint)
        copy = run_dir / "files" / f"{path.name}-{hashlib.sha256(bytes(path)).hexdigest()[:12]}"
        make_private_directory(copy.parent)
        write_private(copy, b64decode(content))
        return copy

    return config.model_copy(update={"proxy": _replace_file_paths(config.proxy, locate_file)})


def _replace_file_paths[Table: BaseModel](table: Table, locate_file: Callable[[Path], Path]) -> Table:
    def replace_value(value: Any) -> Any:
        if isinstance(value, dict):
            return {key: replace_value(each) for key, each in value.items()}
        if isinstance(value, BaseModel):
            return _replace_file_paths(value, locate_file)
        return locate_file(value) if isinstance(value, Path) else value

    keys = table.model_fields_set - {"socket_dir"}
    return table.model_copy(update={key: replace_value(getattr(table, key)) for key in keys})


def _fetch_files(sender: str) -> dict[str, str]:
    try:
        with socket.socket(socket.AF_UNIX) as link:
            link.settimeout(_ANSWER_S)
            link.connect(sender)
            with link.makefile("rb") as answer:
                return dict(json.load(answer))
    except (OSError, ValueError) as wrong:
        text = f"the proxy did not get the files that flightmode.toml names: {wrong}"
        raise FileMissing(text, hint=f"systemctl status {PROXY_FILES_UNIT}.socket") from None
