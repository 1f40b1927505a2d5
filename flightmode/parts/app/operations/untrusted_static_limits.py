"""Limits what an application's machine adds to the static files of a database node.  Pure.

Its build may name files differently, and its pages need those.  But root stores them on the node,
perhaps on PostgreSQL's disk.
"""

import gzip
import io
import re
import tarfile
import zlib
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final

from flightmode.errors import DeployUnfinished
from flightmode.parts.app.operations.static_catalog import StaticInventory

MOST_MB: Final = 256
MOST_NAMES: Final = 100_000
"""The limit counts files and folders."""
_PLAIN_URL: Final = re.compile(r"(/[^./\0][^/\0]{0,254}){1,64}")


def restrict_inventory(
    name: str, claim: StaticInventory, nodes: Sequence[StaticInventory], prefixes: Collection[str]
) -> StaticInventory:
    """Keep only the URLs under these prefixes that no node has.  Raises DeployUnfinished."""
    taken = {url for each in nodes for url in _list_urls(each)}
    starts, names = tuple(prefixes), set[str]()
    added = {
        url for url in _list_urls(claim) if url not in taken and url.startswith(starts) and _PLAIN_URL.fullmatch(url)
    }
    for url in added:
        names.update(url.rsplit("/", depth)[0] for depth in range(url.count("/")))
        if len(names) > MOST_NAMES:
            raise _build_refusal(name, f"more than {MOST_NAMES} names")

    def keep(files: Mapping[str, str]) -> dict[str, str]:
        return {url: digest for url, digest in files.items() if url in added}

    catalog = tuple(replace(each, files=keep(each.files)) for each in claim.catalog)
    found = {key: replace(each, files=keep(each.files)) for key, each in claim.found.items()}
    return replace(claim, catalog=catalog, found=found)


def check_archive(name: str, packed: bytes, digests: Collection[str]) -> None:
    """Raise DeployUnfinished unless it is small, and has only these objects, as plain files."""
    most = MOST_MB * 2**20
    try:
        with gzip.GzipFile(fileobj=io.BytesIO(packed)) as stream:
            if len(packed) > most or stream.seek(most + 1) > most:
                raise _build_refusal(name, f"more than {MOST_MB} MB")
        left = set(digests)
        with tarfile.open(fileobj=io.BytesIO(packed), mode="r:gz") as archive:
            for each in archive:
                is_plain = each.isreg() and not each.issparse() and 0 <= each.size <= most
                if not is_plain or each.name not in left:
                    raise _build_refusal(name, "something that was not asked for")
                left.remove(each.name)
                most -= each.size
    except (OSError, EOFError, ValueError, zlib.error, tarfile.TarError):
        raise _build_refusal(name, "a damaged archive") from None


def _list_urls(inventory: StaticInventory) -> Iterator[str]:
    for entry in inventory.catalog:
        yield from entry.files
    for folders in inventory.found.values():
        yield from folders.files


def _build_refusal(name: str, what: str) -> DeployUnfinished:
    return DeployUnfinished(
        f"{name} would add {what} to the static files of a database node. Let your build make the "
        f"same files on each machine, or repeat the command with `--without {name}`."
    )
