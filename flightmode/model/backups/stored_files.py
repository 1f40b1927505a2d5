"""Holds the listing of the stored WAL in 32 bytes a segment.  A year has half a million segments."""

from array import array
from bisect import bisect_left
from collections.abc import Iterator, Mapping
from typing import Final

from flightmode.model.backups.backup_archive import StoredFile

_SHA1_BYTES: Final = 20


class PackedFiles(Mapping[str, StoredFile]):
    """Segments and .history files, by name."""

    def __init__(self) -> None:
        self._folders: dict[str, tuple[array[int], array[float], bytes]] = {}
        """The sorted numbers of each folder's segments, their times and their checksums."""
        self._others: dict[str, StoredFile] = {}

    def add_folder(self, folder: str, files: Mapping[str, StoredFile]) -> None:
        """Add one folder of the repository.  Its name is the first 16 digits of its segments."""
        own = {name: x.checksum for name, x in sorted(files.items()) if x.checksum and name[:-8] == folder}
        numbers, times = array("I", [int(x[16:], 16) for x in own]), array("d", [files[x].wall_s for x in own])
        self._folders[folder] = (numbers, times, bytes.fromhex("".join(own.values())))
        self._others |= {name: file for name, file in files.items() if name not in own and name not in self}
        for name in own:
            self._others.pop(name, None)

    def _find_index(self, name: str) -> int | None:
        if len(name) != 24 or (packed := self._folders.get(name[:16])) is None:
            return None
        numbers, number = packed[0], int(name[16:], 16)
        at = bisect_left(numbers, number)
        return at if at < len(numbers) and numbers[at] == number else None

    def __contains__(self, name: object) -> bool:
        return isinstance(name, str) and (self._find_index(name) is not None or name in self._others)

    def __getitem__(self, name: str) -> StoredFile:
        if (at := self._find_index(name)) is None:
            return self._others[name]
        _, times, checksums = self._folders[name[:16]]
        return StoredFile(times[at], checksums[at * _SHA1_BYTES : (at + 1) * _SHA1_BYTES].hex())

    def __iter__(self) -> Iterator[str]:
        yield from self._others
        for folder, (numbers, _, _) in self._folders.items():
            yield from (f"{folder}{number:08X}" for number in numbers)

    def __len__(self) -> int:
        return len(self._others) + sum(len(numbers) for numbers, _, _ in self._folders.values())


class ExtendedFiles(Mapping[str, StoredFile]):
    """A view like `listed | added`.  A dict or a ChainMap would unpack each name."""

    def __init__(self, listed: Mapping[str, StoredFile], added: Mapping[str, StoredFile]) -> None:
        self._listed, self._added = listed, added

    def __contains__(self, name: object) -> bool:
        return name in self._added or name in self._listed

    def __getitem__(self, name: str) -> StoredFile:
        return self._added.get(name) or self._listed[name]

    def __iter__(self) -> Iterator[str]:
        yield from self._listed
        yield from (name for name in self._added if name not in self._listed)

    def __len__(self) -> int:
        return len(self._listed) + sum(name not in self._listed for name in self._added)
