"""How HAProxy answers probes for an application that has no health page.

It answers from its own checks.  But after each start or reload, it counts a server as up until its first check fails.
That must not put an entry into DNS.  So an application *vouches* only while it is up, is not drained, and its last
passed check has reached it.  If one is up and none vouches, the answer has `UNCHECKED_HEADER`.
The header changes no route, because a slow page may need long for that check.
"""

from collections.abc import Sequence
from typing import Final

from flightmode.model.web.entry import UNCHECKED_HEADER, EntrySite

_OWN_REACHED: Final = "proc.reached_own"
# HAProxy adds no header to an answer without a body.
_UNCHECKED: Final = f"http-request return status 200 content-type text/plain string unchecked hdr {UNCHECKED_HEADER} 1"


def render_probe_answers(site: EntrySite, apps: str, servers: Sequence[str], last_resort: str, patient: str) -> str:
    """Return the rules for the nodes' probes.

    The backend `apps` has one of `servers` for each machine.  Its `last_resort` follows the check of `patient`.
    """
    vouches = (
        *(_render_vouches(server, server, _name_variable(number)) for number, server in enumerate(servers)),
        # `srv_is_up` is always true for a server that only tracks another.
        _render_vouches(patient, last_resort, _OWN_REACHED),
    )
    return _render_lines(
        site,
        *(f"http-request return status 200 if health !staging {condition}" for condition in vouches),
        f"{_UNCHECKED} if health !staging {{ nbsrv({apps}) gt 0 }}",
        "http-request return status 503 if health !staging",
    )


def render_unchecked_peer_answer(site: EntrySite, is_up: str) -> str:
    """Return the rule that goes before the usual answer to another entry's check, which has the condition `is_up`."""
    return _render_lines(site, f"{_UNCHECKED} if {is_up} !{{ var({_OWN_REACHED}) -m int 1 }}")


def render_shared_check_end(site: EntrySite, servers: Sequence[str]) -> str:
    """Return the last steps of the check that `servers` share.  They note whether an application answered.

    A step can't have a condition.  So each reads a text like `on.web2=1`, and gets nothing from another server's.
    """
    notes = (
        f"http-check set-var({_name_variable(number)},ifnotempty)"
        f" srv_name,concat(=,check.reached),regsub(^{server.partition('/')[2].replace('.', '[.]')}=,),regsub(.*=.*,)"
        for number, server in enumerate(servers)
    )
    return _render_lines(site, f"http-check set-var(check.reached) res.hdr_cnt({UNCHECKED_HEADER}),not", *notes)


def render_own_check_end(site: EntrySite) -> str:
    """Return the last step of the patient check of this machine's application."""
    return _render_lines(site, f"http-check set-var({_OWN_REACHED}) int(1)")


def _render_vouches(checked: str, weighted: str, reached: str) -> str:
    return f"{{ srv_is_up({checked}) }} {{ srv_uweight({weighted}) gt 0 }} {{ var({reached}) -m int 1 }}"


def _name_variable(number: int) -> str:
    return f"proc.reached_{number}"


def _render_lines(site: EntrySite, *lines: str) -> str:
    return "" if site.has_health_page else "".join(f"\n    {line}" for line in lines)
