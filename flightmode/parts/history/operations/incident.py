"""`flightmode incident` and `uptime`: fetches the nodes' records, and saves a post-mortem."""

import asyncio
import itertools
import re
import time
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final
from urllib.parse import urlencode

from flightmode.errors import FlightmodeError, ReportUnwritable, WrongAnswer
from flightmode.model.monitoring import history_record
from flightmode.model.monitoring.history_record import HistoryPage, UptimePage
from flightmode.model.text.format_duration import humanize_duration
from flightmode.operations.clients.api import ClusterClient, error_from_response
from flightmode.parts.history.rules.incidents import Incident
from flightmode.parts.history.rules.merge_records import MergedRecord, merge_records
from flightmode.shell_template import sh
from flightmode.store import codec

_MOST_PAGES: Final = 2000
_SLACK_S: Final = 3600.0
"""A node is asked for this much more, because its clock may be off."""
_COUNTED_S: Final = 6 * 3600.0
_OFF_S: Final = 10.0
_URL: Final = re.compile(r" at https://\S+(?=: )")


async def fetch_records(
    cluster: ClusterClient, from_s: float, to_s: float, *, all_counts: bool = False
) -> tuple[list[HistoryPage], dict[str, str]]:
    """Return the pages of all nodes that answer, and for each other node why it is absent.

    Raises the error of a node, or NodeUnreachable, if none answers.
    """
    more = {"counts": "all"} if all_counts else {}
    return await _fetch_from_all_nodes(cluster, HistoryPage, _build_query_path(history_record.PATH, from_s, to_s, more))


async def fetch_uptimes(cluster: ClusterClient, from_s: float, to_s: float) -> tuple[list[UptimePage], dict[str, str]]:
    """Return what the nodes keep about availability, as `fetch_records` returns their records."""
    return await _fetch_from_all_nodes(
        cluster, UptimePage, _build_query_path(history_record.UPTIME_PATH, from_s, to_s, {})
    )


class ClusterHistory:
    """The whole record of the nodes, fetched once."""

    def __init__(self, pages: Sequence[HistoryPage], absent: dict[str, str], asked_s: float) -> None:
        self._pages, self._absent = list(pages), absent
        clocks = sorted({each.node: each.wall_s for each in reversed(pages)}.values())
        self._now_s = min(clocks, key=lambda each: abs(each - asked_s))
        # The middle one of three clocks is right.  With two, this machine's clock decides.
        self._now_s = clocks[len(clocks) // 2] if len(clocks) % 2 else self._now_s
        self._ahead_s = asked_s - self._now_s
        self.merged = self._merge_pages()

    @classmethod
    async def fetch(cls, cluster: ClusterClient) -> ClusterHistory:
        """Ask the nodes.  Raises like `fetch_records`."""
        asked_s = time.time()
        return cls(*await fetch_records(cluster, 0.0, asked_s + 86400), asked_s)

    @property
    def clock_skew_notes(self) -> tuple[str, ...]:
        """A sentence if this machine's clock differs from the cluster's."""
        if abs(self._ahead_s) < _OFF_S:
            return ()
        off = f"{humanize_duration(abs(self._ahead_s))} {'ahead of' if self._ahead_s > 0 else 'behind'}"
        return (f"This machine's clock is {off} the cluster's. All times are by the cluster's.",)

    async def fetch_with_all_counts(self, cluster: ClusterClient, incident: Incident) -> MergedRecord:
        """Add the counts without failures, which tell "none failed" from "not measured"."""
        from_s = incident.from_s - _SLACK_S
        to_s = min(incident.to_s, incident.from_s + _COUNTED_S) + _SLACK_S
        path = _build_query_path(history_record.PATH, from_s, to_s, {"counts": "all"})
        nodes = [each for each in cluster.nodes if each not in self._absent]
        for pages in await asyncio.gather(*(_fetch_node_pages(cluster, n, HistoryPage, path) for n in nodes)):
            if not isinstance(pages, FlightmodeError):
                self._pages += (replace(each, events=(), spans=(), offsets=()) for each in pages)
        return self._merge_pages()

    def _merge_pages(self) -> MergedRecord:
        from_s = self._now_s - history_record.KEPT_DAYS * 86400
        return merge_records(self._pages, from_s, self._now_s, self._absent)


def save_postmortem(draft: str, path: Path, *, is_named: bool, overwrite: bool) -> tuple[Path, Path | None]:
    """Write the draft.  Return its file, and a file with other content that was kept.

    A file that the user has named is replaced only with `overwrite`.  Beside a file whose name was
    chosen for them, the draft gets the next free name.  Raises ReportUnwritable.
    """
    others = (path.with_stem(f"{path.stem}-{number}") for number in itertools.count(2))
    for each in itertools.chain([path], () if is_named else others):
        try:
            with each.open("w" if overwrite else "x", encoding="utf-8") as file:
                file.write(draft)
        except FileExistsError:
            if not _file_has_content(each, draft):
                continue
        except OSError as wrong:
            raise ReportUnwritable(f"can't write {each}: {wrong.strerror}") from wrong
        return each, None if each == path else path
    text = f"{path} exists, and may hold your edits: name another file, or add --overwrite"
    raise ReportUnwritable(text, hint=sh(t"ls -l {path}"))


def _file_has_content(path: Path, draft: str) -> bool:
    try:
        return path.is_file() and path.read_bytes() == draft.encode()
    except OSError:
        return False


def _build_query_path(path: str, from_s: float, to_s: float, more: dict[str, str]) -> str:
    return f"{path}?{urlencode({'from': f'{max(from_s, 0):.3f}', 'to': f'{to_s:.3f}', **more})}"


async def _fetch_from_all_nodes[Page: (HistoryPage, UptimePage)](
    cluster: ClusterClient, kind: type[Page], path: str
) -> tuple[list[Page], dict[str, str]]:
    asked = await asyncio.gather(*(_fetch_node_pages(cluster, node, kind, path) for node in cluster.nodes))
    answers = dict(zip(cluster.nodes, asked, strict=True))
    failures = {node: e for node, e in answers.items() if isinstance(e, FlightmodeError)}
    if len(failures) == len(answers):
        raise cluster.all_failed_error(list(failures.values()))
    pages = [page for each in asked if not isinstance(each, FlightmodeError) for page in each]
    return pages, {node: _URL.sub("", each.message) for node, each in failures.items()}


async def _fetch_node_pages[Page: (HistoryPage, UptimePage)](
    cluster: ClusterClient, node: str, kind: type[Page], path: str
) -> list[Page] | FlightmodeError:
    """Return all pages of one node.  A part of them would hide its newest facts."""
    pages: list[Page] = []
    try:
        while len(pages) < _MOST_PAGES:
            after = f"&{urlencode({'after': pages[-1].after})}" if pages else ""
            answer = await cluster.get(node, path + after)
            if answer.status != 200:
                return error_from_response(answer)
            pages.append(codec.from_data(kind, answer.body))
            if not pages[-1].after:
                return pages
    except FlightmodeError as failure:
        return failure
    return WrongAnswer(f"the record of {node} does not end after {_MOST_PAGES} pages")
