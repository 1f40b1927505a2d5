"""Renders the parts of HAProxy's configuration that lead to nginx, and back.

A request for a static file goes to nginx just before the application.  nginx also collects two kinds of bodies:

- One of unknown length, because a WSGI application reads only as much as `Content-Length` says.
- A large one, because an application may answer without reading it, for example with 401.  If that answer ends before
  the upload, HAProxy cancels an HTTP/2 stream or drops the answer, and curl 7.88 stops sending and waits for ever.

They go there at once, without the router: HAProxy 2.6.12 can hang on the chunks of another HAProxy,
because they fill its buffer exactly (github.com/haproxy/haproxy/issues/2262).

What nginx does not answer comes back at the frontend `from-nginx`, and goes on to an application.
"""

from typing import Final

from flightmode.model.web.entry_controller_settings import EntrySettings
from flightmode.model.web.nginx_paths import BODIES_SOCKET, FILES_SOCKET, RETURN_SOCKET, STAGING_FILES_SOCKET
from flightmode.parts.entry.haproxy.rules.answer_counts import COUNT_RULES, render_server_naming
from flightmode.parts.entry.haproxy.rules.quoting import quote_socket, quote_word

BODIES: Final = "bodies"
"""The backend of the customers whose body has no length.  Its server is `nginx`.

In a backend of the staging site, the server with this name does that.
"""
VIA_NGINX: Final = "{ var(txn.via) -m found }"
"""Holds in a backend of the staging site for a request that goes to nginx."""
RETURN_HEADER: Final = "X-Forwarded-Return"
"""Names the backend of a request that comes back from nginx.  Clients can't send it."""
_IS_FILE: Final = "METH_GET static !health !upgrade"
UNSIZED_ACLS: Final = """acl sized req.hdr(content-length) -m found
    acl has_body req.hdr(transfer-encoding) -m found
    acl has_body req.hdr(expect) -i 100-continue
    acl has_body req.body_len gt 0"""
"""HTTP/2 has no header for such a body.  It shows by its first bytes, or by the client's wait for `100 Continue`."""
WAIT_FOR_BODY: Final = "http-request wait-for-body time 15s if sized || !{ req.hdr(expect) -i 100-continue }"
"""Over HTTP/2, HAProxy sends `100 Continue` only if the body has a length.  nginx sends it for the others."""
LARGE_BODIES: Final = "large-bodies"
"""The server that collects large bodies.  While it is disabled or refuses connections, they go to the router."""
_LARGE_BYTES: Final = f"{2**15}:{2**25}"
"""A smaller body fits into the buffers on its way.  A larger one must not need room on the disk."""


def render_large_body_route(settings: EntrySettings) -> str:
    """Render the rules of a backend whose only other server is the router."""
    return f"""option redispatch 1
    use-server {LARGE_BODIES} if {{ req.hdr_val(content-length) {_LARGE_BYTES} }}
    server {LARGE_BODIES} {quote_socket(settings, BODIES_SOCKET)} weight 0 pool-max-conn 0"""


def render_files_route(files_condition: str = "") -> str:
    """Render a frontend's rule for static files.  It needs the ACLs of `render_file_acls`."""
    return f"use_backend files if {_IS_FILE}{files_condition}"


def render_staging_routes(settings: EntrySettings, backend: str, *, has_files: bool) -> str:
    """Render the rules inside a backend of the staging site.  Requests return to `backend`.

    Only the site's own machine has its files.
    """
    is_file = f"{_IS_FILE} !returned" if has_files else "FALSE"
    return f"""{render_file_acls(settings)}
    acl returned fe_name from-nginx
    {UNSIZED_ACLS}
    http-request set-var(txn.via) str(bodies) if has_body !sized !returned
    http-request set-var(txn.via) str(files) if {is_file}
    http-request set-header {RETURN_HEADER} {backend} if {VIA_NGINX}
    use-server files if {{ var(txn.via) -m str files }}
    use-server {BODIES} if {{ var(txn.via) -m str bodies }}
    server files {quote_socket(settings, STAGING_FILES_SOCKET)} weight 0 pool-max-conn 0
    server {BODIES} {quote_socket(settings, BODIES_SOCKET)} weight 0 pool-max-conn 0"""


def render_static_acl(settings: EntrySettings) -> str:
    """Render the ACL `static`, for the paths that may have a file."""
    prefixes = [f"acl static path_beg -- {quote_word(prefix)}" for prefix in settings.site.static]
    return "\n    ".join(prefixes or ["acl static always_false"])


def render_file_acls(settings: EntrySettings) -> str:
    """Render the ACLs that tell a request for a static file."""
    return "\n    ".join(
        (
            render_static_acl(settings),
            f"acl health pathq -m str -- {quote_word(settings.site.health_path)}",
            "acl upgrade req.hdr(upgrade) -m found",
        )
    )


def render_nginx_sections(settings: EntrySettings, to_customer: str, default: str, *others: str) -> str:
    """Render nginx's backends, and the frontend that leads on to one of these backends.

    `to_customer` are the rules for a response that leaves the entry.
    """
    patience = f"""timeout server {round(settings.site.timeout_s * 1000) + 12000}ms
    # Each try waits a second, so a request outlasts a restart of nginx.
    retries 12"""
    returns = "\n    ".join(f"use_backend {backend} if {{ var(txn.return) -m str {backend} }}" for backend in others)
    has_backend = f"{{ req.hdr({RETURN_HEADER}) -m str {' '.join(others)} }}"
    return f"""backend files
    {patience}
    server nginx {quote_socket(settings, FILES_SOCKET)} pool-max-conn 0

backend {BODIES}
    no option abortonclose
    {patience}
    {to_customer}
    {COUNT_RULES}
    server nginx {quote_socket(settings, BODIES_SOCKET)} pool-max-conn 0

frontend from-nginx
    bind {quote_socket(settings, RETURN_SOCKET)} mode 600
    {render_server_naming(has_backend)}
    http-request set-var(txn.return) req.hdr({RETURN_HEADER})
    http-request del-header {RETURN_HEADER}
    {returns}
    default_backend {default}
"""
