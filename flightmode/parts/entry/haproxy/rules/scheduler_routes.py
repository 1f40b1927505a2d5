"""Renders the parts of HAProxy's configuration that lead through the scheduler (`rust/scheduler`).

A request for this machine's application takes that way while the scheduler answers its check.  Otherwise, or if the
connection fails, the request goes straight to the application.  Health checks always do, so they wait in no queue.

The scheduler has no configuration: a header gives it the settings with each request.  So it never needs a restart for
a new setting.  A request for which the application accepts no connection comes back at the frontend `from-scheduler`.
It has not run, so HAProxy marks the application down and tries another machine, as it does without the scheduler.
"""

from collections.abc import Sequence
from typing import Final

from flightmode.model.web.entry import EntrySite
from flightmode.model.web.entry_controller_settings import EntrySettings
from flightmode.model.web.scheduler import HEADER, HELD_UNTIL, RETURN_SOCKET, SOCKET
from flightmode.parts.entry.haproxy.rules.answer_counts import UNANSWERED_HEADER
from flightmode.parts.entry.haproxy.rules.quoting import quote_socket, quote_word

SERVER: Final = "scheduler"
"""Its name in each backend that leads to this machine's application."""
CHECK: Final = f"scheduler-check/{SERVER}"
IS_HELD: Final = f"{{ date,sub({HELD_UNTIL}) -m int lt 0 }}"
"""Whether a deploy holds requests in the scheduler.  They must go there even while the application restarts."""
_WAIT_SHARE: Final = 0.9
"""Of `entry.timeout_s`.  The scheduler refuses a waiting request before HAProxy would give up on it with 504."""
_UNSUPPORTED_IN_URL: Final = r"[^!#-;=?-_a-~]"
"""The scheduler's HTTP library refuses some of these characters, although the application may accept them."""


def render_own_machine_choice(own: str, patient: str, others: Sequence[str]) -> str:
    """Render the rules that set `txn.elsewhere` unless the backend would choose this machine's application.

    `own` is that application with the short health check, and `patient` with the long one.  `others` are on the other
    machines.
    """
    elsewhere = "http-request set-var(txn.elsewhere) bool(1) if"
    is_down = f"!{{ srv_is_up({own}) }} !{IS_HELD}"
    rules = (
        f"{elsewhere} {{ srv_uweight({own}) eq 0 }} || {is_down} !{{ srv_is_up({patient}) }}",
        *(f"{elsewhere} {is_down} {{ srv_is_up({other}) }} {{ srv_uweight({other}) gt 0 }}" for other in others),
    )
    return "\n    ".join(rules)


def render_can_schedule(site: EntrySite) -> str:
    """Render the condition that the scheduler runs, and can take this request."""
    health = f"{{ pathq -m str -- {quote_word(site.health_path)} }}" if site.has_health_page else "FALSE"
    return f"{{ srv_is_up({CHECK}) }} !{health} !{{ pathq -m reg {quote_word(_UNSUPPORTED_IN_URL)} }}"


def _format_route(site: EntrySite, backend: str, app: str) -> str:
    return f"{backend} {app} {round(site.timeout_s * _WAIT_SHARE * 1000)} {site.app_threads}"


def render_direct_route(settings: EntrySettings, returns_to: str, app: str) -> str:
    """Render the rules and the server of a backend whose requests have no body, and may be repeated.

    That backend skips the router, and may reuse connections to the scheduler.  The scheduler enforces the timeout,
    because HAProxy 2.6 can't count its own 504 by page.  The timeout also tells it that HAProxy repeats an unanswered
    request, so that it may reuse a connection to the application.
    """
    route = f"{_format_route(settings.site, returns_to, app)} {round(settings.site.timeout_s * 1000)}"
    return f"""http-request set-header {HEADER} {quote_word(route)}
    # A refusal that has a page was denied, and so counted, on its way here.
    acl has_page res.hdr(content-type) -m found
    http-response deny deny_status 503 if {{ res.hdr({UNANSWERED_HEADER}) -m str refused }} !has_page
    http-response return status 504 default-errorfiles if {{ res.hdr({UNANSWERED_HEADER}) -m str timeout }}
    use-server {SERVER} if TRUE
    server {SERVER} {quote_socket(settings, SOCKET)} weight 0"""


def render_scheduler_route(settings: EntrySettings, backend: str, app: str, choice: str) -> str:
    """Render a backend's rules and its server.  `app` is the application's address.  `choice` sets `txn.elsewhere`."""
    site = settings.site
    if not site.has_scheduler:
        return "# There is no scheduler."
    return f"""# The scheduler and the application must learn that a client has left.
    option abortonclose
    {choice}
    acl scheduled var(txn.scheduled) -m found
    http-request set-var(txn.scheduled) bool(1) if !{{ var(txn.elsewhere) -m found }} !{{ fe_name from-scheduler }} \
{render_can_schedule(site)}
    http-request del-header {HEADER}
    http-request set-header {HEADER} {quote_word(_format_route(site, backend, app))} if scheduled
    # The mark stays, so that the entry which the customer has reached denies it too, and counts it as a refusal.
    http-response set-var(txn.refused) bool(1) if {{ res.hdr({UNANSWERED_HEADER}) -m str refused }}
    http-response deny deny_status 503 if {{ var(txn.refused) -m found }}
    http-after-response set-header {UNANSWERED_HEADER} refused if {{ var(txn.refused) -m found }}
    use-server {SERVER} if scheduled
    server {SERVER} {quote_socket(settings, SOCKET)} weight 0 pool-max-conn 0"""


def render_scheduler_sections(settings: EntrySettings, default: str, other: str) -> str:
    """Render the scheduler's check, and the frontend that leads a request back to one of these two backends."""
    if not settings.site.has_scheduler:
        return ""
    return f"""backend {CHECK.partition("/")[0]}
    option httpchk
    http-check send meth GET uri / ver HTTP/1.1 hdr Host {SERVER} hdr {HEADER} ping
    timeout check 2s
    server {SERVER} {quote_socket(settings, SOCKET)} check inter 1s fastinter 200ms downinter 200ms fall 2 rise 1

frontend from-scheduler
    bind {quote_socket(settings, RETURN_SOCKET)} mode 600
    use_backend {other} if {{ req.fhdr({HEADER}) -m beg {other} }}
    default_backend {default}
"""
