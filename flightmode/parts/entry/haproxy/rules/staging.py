"""Renders the parts of HAProxy's configuration that lead to the staging site.

Its requests bypass the router, the drains, the maintenance page and the count of customers.  The
entry that the client has reached checks the password, and passes them to the site's machine.

On that way a request bears the header of a health check.  So an entry that does not know the site
yet answers it by itself, and never passes it to production.
"""

from collections.abc import Sequence
from typing import Final

from flightmode.model.web.staging_site import StagingSite
from flightmode.parts.entry.haproxy.rules.nginx_routes import VIA_NGINX

STAGING_BACKEND: Final = "staging"
STAGING_MARK: Final = "staging"
"""The value of that header."""
STAGING_HERE: Final = "staging-here"
"""The backend for the requests that other entries pass on."""
STAGING_THERE: Final = "staging-there"
"""The backend for the bodies that nginx has collected here for the site on another machine."""
_COOKIE: Final = "__Host-flightmode-staging"
_NOINDEX: Final = "X-Robots-Tag 'noindex, nofollow'"
_ANSWERED: Final = "X-Flightmode-Staging"
"""Shows that an answer from another entry is the site's."""
_TEXT: Final = f"hdr {_NOINDEX} hdr Cache-Control no-store content-type text/plain string"
_DOWN: Final = f"status 503 {_TEXT} 'The staging site does not run: flightmode deploy --staging'"
_FAILED: Final = f"{_TEXT} 'The staging site has not answered.'"
_GONE: Final = f"status 410 {_TEXT} 'This staging site was removed.'"
_READ_NAME: Final = (
    "http-request set-var(txn.name) req.fhdr(host)",
    "http-request set-var(txn.name) ssl_fc_sni unless { req.fhdr(host) -m reg . }",
)


def render_staging_acl(staging: StagingSite | None, closed_names: Sequence[str], domains: Sequence[str]) -> str:
    """Render the ACL `staging` of the frontend `https`, and refuse the site's former names."""
    lines = [f"acl staging {_match_name(staging.domain, domains) if staging else 'always_false'}"]
    lines += [f"http-request return {_GONE} if {{ {_match_name(name, domains)} }}" for name in closed_names]
    return "\n    ".join([*(_READ_NAME if staging or closed_names else ()), *lines])


def _match_name(name: str, domains: Sequence[str]) -> str:
    """Match every spelling of a name, and its subdomains unless one of them is in `domains`."""
    below = "" if any(domain.endswith(f".{name}") for domain in domains) else "(.*[.])?"
    return f"var(txn.name) -m reg -i '^{below}{name.replace('.', '[.]')}[.]*(:.*)?$'"


def render_staging_backends(
    staging: StagingSite | None, local: str, peer: str, check_header: str, to_nginx: str
) -> str:
    """Render the site's backends.  `local` is its address if it runs here, or else `peer` is set.

    An application may need the header `Authorization` for its own tokens.  So a browser that has
    sent the password gets a cookie, which opens the site too.
    """
    inner = f"""{to_nginx}
    http-response del-header {_ANSWERED}
    server app {local} pool-max-conn 0"""
    inner = inner if local else "# It does not run here."
    errors = f"""http-error {_DOWN}
    http-error status 502 {_FAILED}
    http-error status 504 {_FAILED}"""
    # An answer that comes through nginx has passed this check in `STAGING_THERE`.
    to_peer = f"""http-request set-header {check_header} {STAGING_MARK}
    http-response return {_DOWN} unless {{ res.hdr({_ANSWERED}) -m found }} || {VIA_NGINX}
    http-response del-header {_ANSWERED}
    server peer {peer} pool-max-conn 0"""
    of_peers = f"""backend {STAGING_THERE}
    {errors}
    {to_peer if peer else "# It runs on no other machine."}

backend {STAGING_HERE}
    {errors}
    http-request del-header {check_header}
    http-after-response set-header {_ANSWERED} 1
    {inner}
"""
    if staging is None:
        return f"backend {STAGING_BACKEND}\n\n{of_peers}"
    if not local:
        inner = f"{to_nginx}\n    {to_peer}"
    is_right = f"sha2(256),hex -m str {staging.digest}"
    cookie = f"{_COOKIE}=%[var(txn.staging_key)]; Path=/; Secure; HttpOnly; SameSite=Lax"
    return f"""backend {STAGING_BACKEND}
    no option abortonclose
    {errors}
    http-request set-var(txn.staging_key) req.fhdr(authorization),sha2(256),hex
    acl has_password var(txn.staging_key),{is_right}
    acl has_cookie req.cook({_COOKIE}),{is_right}
    http-request return status 401 hdr WWW-Authenticate 'Basic realm="staging"' {_TEXT} \
'This staging site needs a password.' unless has_password || has_cookie
    http-request del-header Authorization if has_password
    http-response add-header Set-Cookie '{cookie}' if has_password
    http-response set-header {_NOINDEX}
    # A CDN must not show the site to others.
    http-response set-header Cache-Control no-store
    {inner}

{of_peers}"""
