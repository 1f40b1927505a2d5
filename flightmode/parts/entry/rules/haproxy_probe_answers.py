"""How HAProxy answers probes for an application that has no health page.

It answers from its own checks.  But after each start or reload, it counts a server as up until its first check fails.
That must not put an entry into DNS.  So its answers have `UNCHECKED_HEADER` until a check has passed.
The header changes no route, because a slow page may need long for that check.
"""

from typing import Final

from flightmode.model.web.entry import UNCHECKED_HEADER, EntrySite

_ANY_PASSED: Final = "proc.any_passed"
_OWN_PASSED: Final = "proc.own_passed"
"""The other entries ask only about this machine's application.  A failed probe clears the first variable."""
# HAProxy adds no header to an answer without a body.
_UNCHECKED: Final = f"http-request return status 200 content-type text/plain string unchecked hdr {UNCHECKED_HEADER} 1"


def render_variables(site: EntrySite) -> str:
    """Return the lines of the section `global`."""
    return _render_lines(site, f"set-var {_ANY_PASSED} int(0)", f"set-var {_OWN_PASSED} int(0)")


def render_probe_answers(site: EntrySite, apps: str) -> str:
    """Return the rules for the nodes' probes.  `apps` is the backend of the applications."""
    is_up = f"health !staging {{ nbsrv({apps}) gt 0 }}"
    return _render_lines(
        site,
        f"{_UNCHECKED} if {is_up} {{ var({_ANY_PASSED}) -m int 0 }}",
        f"http-request return status 200 if {is_up}",
        f"http-request set-var({_ANY_PASSED}) int(0) if health !staging",
        "http-request return status 503 if health !staging",
    )


def render_unchecked_peer_answer(site: EntrySite, is_up: str) -> str:
    """Return the rule that goes before the usual answer to another entry's check, which has the condition `is_up`."""
    return _render_lines(site, f"{_UNCHECKED} if {is_up} {{ var({_OWN_PASSED}) -m int 0 }}")


def render_any_check_passed(site: EntrySite) -> str:
    """Return the last step of a check that another entry may answer.  An unchecked answer does not count."""
    is_checked = f"res.hdr_cnt({UNCHECKED_HEADER}),not"
    return _render_lines(site, f"http-check set-var({_ANY_PASSED}) {is_checked},or({_ANY_PASSED})")


def render_own_check_passed(site: EntrySite) -> str:
    """Return the last steps of the check of this machine's application."""
    return _render_lines(site, *(f"http-check set-var({each}) int(1)" for each in (_ANY_PASSED, _OWN_PASSED)))


def _render_lines(site: EntrySite, *lines: str) -> str:
    return "" if site.has_health_page else "".join(f"\n    {each}" for each in lines)
