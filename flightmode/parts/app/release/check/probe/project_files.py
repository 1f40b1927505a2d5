"""Tells a release of source code from an image, and searches its files for values that should be secret."""

from __future__ import annotations

import gzip
import os
from contextlib import suppress
from io import BufferedIOBase
from typing import Iterable, Iterator

IMAGE_FILE = b".flightmode-image.json"
"""The only file of an image's archive."""
SHORTEST_KEY = 16
_CHUNK_BYTES = 2**22
_LARGEST_FILE_BYTES = 2**20
_MOST_FILES = 20_000
_FOREIGN_FOLDERS = ("site-packages", "dist-packages", "node_modules", "__pycache__", ".git")


def is_image(archive: str) -> bool:
    """Whether the release is an image.  Inside of one, the machine's archives may be out of sight."""
    try:
        with gzip.open(archive) as files:
            # A tar file begins with the name of its first member.
            return files.read(len(IMAGE_FILE)) == IMAGE_FILE
    except (FileNotFoundError, PermissionError):
        return True


def search_archive(values: Iterable[bytes], archive: str) -> set[bytes]:
    """Return the values that the commit has.  The release itself would also have a key that the build has made."""
    forms = _list_forms(values)
    if not forms:
        return set()
    with gzip.open(archive) as files:
        return _search_stream(files, forms)


def search_image(values: Iterable[bytes], directory: str, modules: Iterable[str]) -> set[bytes]:
    """Return the values that the loaded modules have, or the project's files below the working directory."""
    forms = _list_forms(values)
    committed: set[bytes] = set()
    for path in {*modules, *list_files(directory)} if forms else ():
        # What the application's user can't read is not the source of its settings.
        with suppress(OSError):
            if os.path.isfile(path) and os.path.getsize(path) <= _LARGEST_FILE_BYTES:
                with open(path, "rb") as file:
                    committed |= _search_stream(file, forms)
    return committed


def list_files(directory: str) -> Iterator[str]:
    """Yield the project's files.

    Mounts are no part of the image, and neither a link's target nor the folders below / are the project's.
    """
    count = 0
    for folder, folders, names in os.walk(directory):
        folders[:] = [
            name
            for name in folders
            if directory != "/" and name not in _FOREIGN_FOLDERS and not os.path.ismount(os.path.join(folder, name))
        ]
        paths = (os.path.join(folder, name) for name in names)
        yield from (path for path in paths if not os.path.islink(path))
        count += len(names)
        if count > _MOST_FILES:
            return


def _list_forms(values: Iterable[bytes]) -> dict[bytes, bytes]:
    """Return each way in which a file may spell a value, with that value."""
    forms = {}
    for value in values:
        spellings = [value, repr(value)[2:-1].encode()]
        if len(value) < SHORTEST_KEY:
            # It could be a part of any word.
            spellings = [form % value for form in (b'"%s"', b"'%s'", b"=%s\n", b": %s\n")]
        forms.update(dict.fromkeys(spellings, value))
    return forms


def _search_stream(stream: BufferedIOBase, forms: dict[bytes, bytes]) -> set[bytes]:
    present: set[bytes] = set()
    overlap = max(map(len, forms))
    text = b""
    while chunk := stream.read(_CHUNK_BYTES):
        text = text[-overlap:] + chunk
        present.update(value for form, value in forms.items() if form in text)
    return present
