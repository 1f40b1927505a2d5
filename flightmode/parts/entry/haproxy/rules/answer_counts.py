"""Renders the rules that count each application's answers by page, client and duration, and reads their table.

Only the router knows the machine.  It names the machine in a header, and the frontend `https` counts.  So a request
counts once, at the entry that the customer has reached.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from itertools import zip_longest
from typing import Final
from zlib import crc32

from flightmode.model.web.page_answers import CLIENT_GROUPS, DURATIONS_MS

ANSWERS_TABLE: Final = "answers"
ANSWERS_SECTION: Final = f"""backend {ANSWERS_TABLE}
    stick-table type string len 128 size 4k expire 20s store gpc({2 + len(DURATIONS_MS)})
"""
"""The controller reads it every five seconds, so it need not remember much."""
SERVER_HEADER: Final = "X-Flightmode-Server"
UNANSWERED_HEADER: Final = "X-Flightmode-Unanswered"
"""Tells an entry's 502 or 503 from one that the application has sent."""
_PAGE_KEY: Final = "path,regsub('[^/]*[0-9][^/]*',0,g),xxh32"
"""A part of the path that has a digit is taken for an ID, so all orders are one page, as in the access log."""
_COUNT_DURATIONS: Final = "\n    ".join(
    f"http-response sc-inc-gpc({index},2) if {{ var(txn.took_ms) -m int ge {duration_ms} }} {{ status lt 500 }}"
    for index, duration_ms in enumerate(DURATIONS_MS, start=2)
)
COUNT_RULES: Final = f"""http-request set-var(txn.page) "{_PAGE_KEY}"
    http-request set-var(txn.began_ms) date(0,ms)
    http-request set-var-fmt(txn.asked) \
%[method,bytes(0,8)]:%[var(txn.page)]/%[var(txn.client),ipmask(32,64),xxh32,mod({CLIENT_GROUPS})]
    http-response track-sc2 res.hdr({SERVER_HEADER}),concat(/,txn.asked) table {ANSWERS_TABLE} \
if {{ status 200:399 500:599 }}
    http-response sc-inc-gpc(0,2) if {{ status lt 500 }}
    http-response sc-inc-gpc(1,2) if {{ status ge 500 }}
    http-response set-var(txn.took_ms) date(0,ms),sub(txn.began_ms)
    {_COUNT_DURATIONS}"""
"""For each backend of the frontend `https` that takes customers to an application."""
_ROW: Final = re.compile(r" key=([^/ ]+)/(\S+)/(\d+) .* (gpc0=\d+(?: gpc\d=\d+)+)$", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class AnswerKey:
    machine: str
    page: int
    client_group: int


AnswerTable = Mapping[AnswerKey, tuple[int, ...]]
"""Since each key was made: the good answers, the errors, and the good answers for each of `DURATIONS_MS`.

A worker from before an upgrade has only the first two.
"""


def render_server_naming(exempt: str) -> str:
    """Render the rules of a frontend that chooses an application.  `exempt` is an ACL's condition.

    A 503 of an entry is a refusal, which says nothing about the application.
    """
    return f"""http-request set-var(txn.names_server) bool(1) unless {exempt}
    http-after-response del-header {SERVER_HEADER}
    http-after-response set-header {SERVER_HEADER} %[srv_name] if {{ var(txn.names_server) -m found }}
    http-after-response del-header {SERVER_HEADER} if {{ status 503 }} {{ res.hdr({UNANSWERED_HEADER}) -m found }}"""


def parse_answer_table(text: str, machine_by_server: Mapping[str, str]) -> AnswerTable:
    """Parse the answer to `show table`.  Rows of other servers are left out."""
    table: dict[AnswerKey, tuple[int, ...]] = {}
    for server, page, group, counters in _ROW.findall(text):
        if server in machine_by_server and int(group) < CLIENT_GROUPS:
            key = AnswerKey(machine_by_server[server], crc32(page.encode()), int(group))
            counts = (int(counter.partition("=")[2]) for counter in counters.split())
            table[key] = tuple(map(sum, zip_longest(counts, table.get(key, ()), fillvalue=0)))
    return table
