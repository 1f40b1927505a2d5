"""Renders the rules that keep one client or one page from occupying all threads of the application.

A request takes one of three ways:

- While the application keeps up, the request goes straight to it, as it does without these rules.
- While the site has more open requests than threads and answers them slowly, it takes the *overflow lane*.
- If its client or its page has many open requests, and the page is not known to be quick, it takes the *heavy lane*.

A lane is a backend with a limit for each machine.  It fills this machine, then the others, and then queues.
The controller changes the heavy lane's limit by the rule in `lanes_limit.py`.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from flightmode.model.web.entry import EntrySite
from flightmode.parts.entry.haproxy.rules.lanes_limit import (
    count_direct_requests,
    count_initial_limit,
    count_safe_threads,
)
from flightmode.parts.entry.haproxy.rules.quoting import quote_word

HEAVY_LANE: Final = "heavy-lane"
OVERFLOW_LANE: Final = "overflow-lane"
LANES: Final = (HEAVY_LANE, OVERFLOW_LANE)
SITE_TABLE: Final = "lane-site"
"""Has these three counters of the requests outside the heavy lane.  Its key is 1 if the page was ever quick."""
_QUICK_COUNTER: Final = 0
ORDINARY_COUNTER: Final = 1
LATE_COUNTER: Final = 2

# The indexes of a page's three tags.
_QUICK_TAG: Final = 0
_USUAL_TIME_TAG: Final = 1
_WAS_QUICK_TAG: Final = 2
_LANE_HEADER: Final = "X-Forwarded-Lane"
"""Tells another entry the lane of a request.  Clients can't send it."""
_QUICK_MS: Final = 1000
_LATE_MS: Final = 300
"""An answer is late after twice its page's usual time, and this much more."""
_BROWSER_REQUESTS: Final = 6
"""One ordinary customer may have this many open, however few threads there are."""
_NOW: Final = "date(0,ms),div(100),mod(2000000000)"
"""The time in tenths of a second, cut to fit a table's 32 bits."""
PAGE_KEY: Final = "path,regsub('[^/]*[0-9][^/]*',0,g),xxh32"
"""A part of the path that has a digit is taken for an ID, so all orders are one page, as in the access log."""
_CLIENT_KEY: Final = "req.hdr_ip(x-forwarded-for,-1),ipmask(32,64)"
_STREAM_KEY: Final = f"{_CLIENT_KEY},concat(/,txn.page)"
_STREAM_RULES: Final = f"""acl asks_for_stream req.hdr(upgrade) -m found
    acl asks_for_stream req.fhdr(accept) -m beg text/event-stream
    acl got_no_stream {_STREAM_KEY},table_gpc0(lane-streams) -m int gt 0
    acl long_lived var(txn.long_lived) -m found
    http-request set-var(txn.long_lived) bool(1) if asks_for_stream !got_no_stream
    http-request track-sc0 {_STREAM_KEY} table lane-streams if long_lived
    http-response set-var-fmt(txn.stream_ms) %Tr if long_lived
    http-response sc-inc-gpc0(0) if {{ var(txn.stream_ms) -m int ge {_QUICK_MS} }} {{ status 200 }} \
!{{ res.fhdr(content-type) -m beg text/event-stream }}"""
"""Define the ACL `long_lived`, for WebSockets and event streams.

Anybody can send their headers.  So they count for nothing once a page has given that client a slow, ordinary answer.
"""


def lane_server_names(site: EntrySite, machine: str) -> tuple[str, ...]:
    """Return the names of that machine's application in the lanes, as HAProxy's statistics have them."""
    return tuple(f"{lane}/on.{machine}" for lane in LANES) if site.app_threads else ()


def render_lane_choice(site: EntrySite, own_machine: str, exempt: str) -> str:
    """Render the rules that count a frontend's requests, and set `txn.lane`.  `exempt` is an ACL's condition."""
    if not site.app_threads:
        return "# There are no lanes."
    health = f"{{ pathq -m str -- {quote_word(site.health_path)} }}" if site.has_health_page else "FALSE"
    return f"""http-request set-var(txn.page) "{PAGE_KEY}"
    {_STREAM_RULES}
    acl counted var(txn.counted) -m found
    http-request set-var(txn.counted) bool(1) unless long_lived || {health} || {exempt}
    http-request track-sc0 {_CLIENT_KEY} table lane-clients if counted
    http-request track-sc1 var(txn.page) table lane-pages if counted
    http-request set-var(txn.page_open) sc1_conn_cur
    http-request set-var(txn.was_quick) sc_get_gpt({_WAS_QUICK_TAG},1)
    {_render_heavy_choice(site)}
    http-request track-sc2 var(txn.page) table lane-heavy-pages if heavy
    http-request track-sc2 var(txn.was_quick) table {SITE_TABLE} if counted !heavy
    http-request set-var(txn.site_open) int(1),table_conn_cur({SITE_TABLE}),add(txn.unproven_open)
    http-request set-var(txn.site_open) be_conn({HEAVY_LANE}),add(txn.site_open)
    http-request set-var(txn.lane) str({OVERFLOW_LANE}) if counted !heavy \
{{ var(txn.site_open) -m int gt {site.app_threads} }} {{ sc_gpc_rate({_QUICK_COUNTER},2),sub(txn.site_open) lt 0 }}
    # %Tr leaves out the wait in the queue, so a quick page stays quick however long its queue is.
    http-response set-var-fmt(txn.answer_ms) %Tr if counted
    acl quick_answer var(txn.answer_ms) -m int lt {_QUICK_MS}
    http-response sc-inc-gpc0(0) if quick_answer
    http-response sc-inc-gpc({_QUICK_COUNTER},2) if quick_answer !heavy
    http-response sc-set-gpt({_QUICK_TAG},1) {_NOW} if quick_answer
    http-response sc-set-gpt({_WAS_QUICK_TAG},1) 1 if quick_answer
    http-response sc-set-gpt({_QUICK_TAG},1) 0 if counted !quick_answer
    {_render_lateness_rules(own_machine)}"""


def _render_heavy_choice(site: EntrySite) -> str:
    """Render the rules that define the ACLs `may_be_heavy` and `heavy`, and set a request's place in a queue."""
    direct = count_direct_requests(site)
    many = max(1, direct)
    very_many = max(_BROWSER_REQUESTS, count_safe_threads(site))
    rank = f"sc0_conn_cur,add(txn.page_open),div({many})"
    return f"""acl busy_client sc0_conn_cur gt {many}
    acl busy_page sc1_conn_cur gt {many}
    # A page's tag is 0 unless its last answer was quick.  Then it is the last time at which the page
    # answered or was not busy, so a page that begins to hang soon stops counting as quick.
    http-request sc-set-gpt({_QUICK_TAG},1) {_NOW} if {{ sc_get_gpt({_QUICK_TAG},1) gt 0 }} !busy_page
    http-request set-var(txn.page_tag) sc_get_gpt({_QUICK_TAG},1)
    # Each thread has its own clock, so the tag may be up to a second ahead.
    acl quick_page {_NOW},sub(txn.page_tag),add(10) -m int 0:{10 + _QUICK_MS // 100}
    acl heavy var(txn.lane) -m str {HEAVY_LANE}
    http-request set-var(txn.lane) str({HEAVY_LANE}) if busy_client !quick_page
    # A page that is quick for others may be slow for one client.
    http-request set-var(txn.lane) str({HEAVY_LANE}) if {{ sc0_conn_cur gt {very_many} }} {{ sc0_gpc0_rate eq 0 }}
    # A crawler may vary both its address and its path.  So the pages that were never quick also count together.
    acl was_quick var(txn.was_quick) -m int 1
    http-request set-var(txn.unproven_open) int(0),table_conn_cur({SITE_TABLE})
    http-request set-var(txn.lane) str({HEAVY_LANE}) if counted !was_quick \
{{ var(txn.unproven_open) -m int ge {2 * many} }} \
{{ int(0),table_gpc_rate({_QUICK_COUNTER},{SITE_TABLE}),sub(txn.unproven_open) lt 0 }}
    acl may_be_heavy var(txn.may_be_heavy) -m found
    http-request set-var(txn.may_be_heavy) bool(1) if heavy || busy_page !quick_page
    # A few requests of each page bypass the lane.  Otherwise an ordinary page that was slow once could
    # never show that it is quick again.
    http-request set-var(txn.page_in_lane) var(txn.page),table_conn_cur(lane-heavy-pages) if may_be_heavy
    http-request set-var(txn.lane) str({HEAVY_LANE}) if may_be_heavy \
{{ sc1_conn_cur,sub(txn.page_in_lane) gt {direct} }}
    # In a queue, a request goes before those whose client and page have more open, or whose page was never quick.
    http-request set-priority-class {rank} if counted
    http-request set-priority-class {rank},add(1000) if heavy !was_quick"""


def _render_lateness_rules(own_machine: str) -> str:
    """Render the rules that count the ordinary requests, and those that are late, for `lanes_limit.py`.

    A page's usual time is that of its slowest recent answer, because many pages vary.  It stands still while
    the heavy lane has a queue, or it would learn the overload.  But a lane that is down to one thread is not
    the cause of a delay, so the time learns again then.

    Never subtract from a negative number: HAProxy 2.6.12 takes that for an overflow.
    """
    is_lane_busy = f"{{ queue({HEAVY_LANE}) gt 0 }} {{ srv_conn({HEAVY_LANE}/on.{own_machine}) gt 1 }}"
    usual_ms = f"sc_get_gpt({_USUAL_TIME_TAG},1)"
    return f"""acl ordinary var(txn.ordinary) -m found
    acl beside_queue var(txn.beside_queue) -m found
    http-request set-var(txn.ordinary) bool(1) if counted !may_be_heavy \
!{{ req.fhdr(user-agent) -m beg Flightmode-probe }}
    http-request sc-inc-gpc({ORDINARY_COUNTER},2) if ordinary
    http-request set-var(txn.beside_queue) bool(1) if ordinary {is_lane_busy} {{ {usual_ms} gt 0 }}
    http-response sc-inc-gpc({LATE_COUNTER},2) if beside_queue \
{{ {usual_ms},mul(2),add({_LATE_MS}),sub(txn.answer_ms) lt 0 }}
    http-response sc-set-gpt({_USUAL_TIME_TAG},1) {usual_ms},mul(31),div(32) if ordinary !beside_queue
    http-response sc-set-gpt({_USUAL_TIME_TAG},1) var(txn.answer_ms),add(1) if ordinary !beside_queue \
{{ {usual_ms},sub(txn.answer_ms) le 0 }}"""


def render_guest_lane_choice(site: EntrySite) -> str:
    """Render the rules that set `txn.lane` for a request from another entry, which has chosen the lane."""
    if not site.app_threads:
        return "# There are no lanes."
    return f"""http-request set-var(txn.lane) req.hdr({_LANE_HEADER})
    http-request del-header {_LANE_HEADER}"""


def render_lane_routes(site: EntrySite) -> str:
    """Render the rules that follow `txn.lane`.  They go just before a frontend's default backend."""
    if not site.app_threads:
        return "# There are no lanes."
    return "\n    ".join(f"use_backend {lane} if {{ var(txn.lane) -m str {lane} }}" for lane in LANES)


def render_lane_sections(site: EntrySite, shared_rules: str, servers: Mapping[str, str], direct: Sequence[str]) -> str:
    """Render the lanes and their counters.

    `servers` has each machine's address and options, this machine first.  `direct` names the servers by
    which requests reach this machine's application without a lane.  The first has the quick health check.
    """
    if not site.app_threads:
        return ""
    heavy = _render_lane(site, HEAVY_LANE, count_initial_limit(site), shared_rules, servers)
    overflow = _render_lane(site, OVERFLOW_LANE, site.app_threads, shared_rules, servers)
    own_fails = f"!{{ srv_is_up({direct[0]}) }}"
    own_is_full = f"{{ var(txn.running) -m int ge {site.app_threads} }}"
    machines = tuple(servers)
    return f"""{heavy}    {_render_detours(HEAVY_LANE, machines, own_fails)}

{overflow}    {_render_running_count(site, machines[0], direct)}
    {_render_detours(OVERFLOW_LANE, machines, own_fails)}
    {_render_detours(OVERFLOW_LANE, machines, own_is_full)}

backend lane-clients
    stick-table type ipv6 size 100k expire 10s store conn_cur,gpc0_rate(1s)

backend lane-pages
    stick-table type integer size 100k expire 24h store conn_cur,gpt(3)

backend lane-heavy-pages
    stick-table type integer size 100k expire 10s store conn_cur

backend lane-streams
    stick-table type string len 64 size 100k expire 10m store gpc0

backend {SITE_TABLE}
    stick-table type integer size 2 store conn_cur,gpc(3),gpc_rate(1,1s)
"""


def _render_lane(site: EntrySite, lane: str, limit: int, shared_rules: str, servers: Mapping[str, str]) -> str:
    own_machine = next(iter(servers))
    lines = "\n    ".join(f"server on.{machine} {options} maxconn {limit}" for machine, options in servers.items())
    return f"""backend {lane}
    balance first
    # A request may wait here as long as it might in the application, so a failover refuses none.
    timeout queue {round(site.timeout_s * 1000)}ms
    {shared_rules}
    # Another entry's request shares this machine's limit.  If the application is down, the request
    # goes on without a lane, so it can't loop.
    acl guest fe_name peers
    http-request set-header {_LANE_HEADER} {lane} unless guest
    use-server on.{own_machine} if guest
    {lines}
"""


def _render_running_count(site: EntrySite, own_machine: str, direct: Sequence[str]) -> str:
    """Set `txn.running` to the requests in this machine's application, because a lane knows only its own."""
    rules = ["http-request set-var(txn.running) int(0)"]
    for server in (*direct, *lane_server_names(site, own_machine)):
        rules.append(f"http-request set-var(txn.running) srv_conn({server}),add(txn.running)")
    return "\n    ".join(rules)


def _render_detours(lane: str, machines: Sequence[str], condition: str) -> str:
    """Skip this machine, which is the first, while the condition holds and another has a free thread."""
    return "\n    ".join(
        f"use-server on.{machine} if !guest {condition}"
        f" {{ srv_uweight({lane}/on.{machine}) gt 0 }} {{ srv_conn_free({lane}/on.{machine}) gt 0 }}"
        for machine in machines[1:]
    )
