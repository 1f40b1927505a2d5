"""Renders the configuration of an entry's nginx, for versions 1.18 to 1.26.

nginx does the two things that HAProxy can't.  It serves files, and it collects the body of an upload
(`nginx_routes.py` says which).  It hands every request that it does not answer back to HAProxy,
which alone chooses the application.

No setting of the user is in it, so it needs no reload.
"""

from typing import Final

from flightmode.model.web.nginx_paths import (
    BODIES_SOCKET,
    FILES_SOCKET,
    RETURN_SOCKET,
    SERVED,
    STAGING_FILES_SOCKET,
    STATIC,
)

_HASHED: Final = r"[.-](?=[0-9]*[a-f])[0-9a-f]{12,}(\.[A-Za-z0-9]+)+$"
"""A name with a hash of the content, as Django makes them.  A date or a word does not match."""
_TEXTS: Final = "text/css text/plain text/javascript application/javascript"
_MORE_TYPES: Final = {
    "application/geo+json": "geojson",
    "application/json": "map topojson",
    "application/ld+json": "jsonld",
    "application/manifest+json": "webmanifest",
    "application/wasm": "wasm",
    "application/xslt+xml": "xsl xslt",
    "application/yaml": "yaml yml",
    "font/collection": "ttc",
    "font/otf": "otf",
    "font/ttf": "ttf",
    "model/gltf+json": "gltf",
    "model/gltf-binary": "glb",
    "model/obj": "obj",
    "model/stl": "stl",
    "text/calendar": "ics",
    "text/csv": "csv",
    "text/javascript": "mjs cjs",
    "text/markdown": "md",
    "text/tab-separated-values": "tsv",
    "text/vtt": "vtt",
}
"""The extensions that nginx's own list lacks, at least in 1.18.  All of these types can be compressed."""
_COMPRESSIBLE: Final = (
    "application/atom+xml application/postscript application/rss+xml application/rtf application/vnd.apple.mpegurl"
    " application/vnd.google-earth.kml+xml application/vnd.ms-fontobject application/xhtml+xml image/svg+xml"
    " image/x-icon image/x-ms-bmp image/bmp text/mathml text/xml"
)
"""The other such types in nginx's own list.  It always compresses text/html.

A file of unknown type is sent as it is: it may be an archive, whose download must have a length and be resumable.
"""


def render_nginx_config(run_dir: str, bodies_dir: str, app_root: str, staging_root: str) -> str:
    """Return the content of nginx.conf.  The paths must have no spaces or quotes."""
    unused = "\n    ".join(
        f"{module}_temp_path {bodies_dir}/{module};" for module in ("proxy", "fastcgi", "uwsgi", "scgi")
    )
    types = "\n        ".join(f"{media_type} {extensions};" for media_type, extensions in _MORE_TYPES.items())
    compressed = "\n        ".join(sorted({*_TEXTS.split(), *_COMPRESSIBLE.split(), *_MORE_TYPES}))
    return f"""# Made by `flightmode provision`.
daemon off;
pid {run_dir}/nginx.pid;
error_log stderr error;
worker_processes 1;
events {{ worker_connections 8192; }}

http {{
    access_log off;
    server_tokens off;
    client_body_temp_path {bodies_dir}/bodies;
    {unused}
    {_render_forwarding()}

    include /etc/nginx/mime.types;
    types {{
        {types}
    }}
    gzip_types
        {compressed};
    default_type application/octet-stream;
    map $uri $caching {{
        "~{_HASHED}" "max-age=31536000, immutable";
        default no-cache;
    }}

    server {{
        listen unix:{run_dir}/{BODIES_SOCKET} backlog=4096;
        location / {{ proxy_pass http://unix:{run_dir}/{RETURN_SOCKET}; }}
    }}
    {_render_static_server(run_dir, STAGING_FILES_SOCKET, staging_root)}
    {_render_static_server(run_dir, FILES_SOCKET, app_root)}
}}
"""


def _render_forwarding() -> str:
    return """# HAProxy sets the limits, and decides what is repeated.
    client_max_body_size 0;
    client_body_buffer_size 32k;
    large_client_header_buffers 4 128k;
    proxy_buffer_size 128k;
    proxy_buffers 4 128k;
    client_body_timeout 2h;
    send_timeout 2h;
    proxy_send_timeout 2h;
    proxy_read_timeout 2h;
    proxy_next_upstream off;
    # Requests and responses pass unchanged.
    ignore_invalid_headers off;
    proxy_http_version 1.1;
    proxy_set_header Host $http_host;
    proxy_set_header Connection close;
    proxy_buffering off;
    proxy_redirect off;
    proxy_pass_header Server;
    proxy_ignore_headers X-Accel-Redirect X-Accel-Limit-Rate X-Accel-Buffering X-Accel-Charset;"""


def _render_static_server(run_dir: str, socket: str, app_root: str) -> str:
    return f"""server {{
        listen unix:{run_dir}/{socket} backlog=4096;
        location / {{
            root {app_root}/{STATIC}/{SERVED};
            try_files $uri @application;
            sendfile on;
            # A file's time is made from its content, so only equality means anything.
            if_modified_since exact;
            add_header Cache-Control $caching;
            add_header X-Content-Type-Options nosniff;
            # As with WhiteNoise, fonts and modules load from a CDN or another subdomain.
            add_header Access-Control-Allow-Origin *;
            charset utf-8;
            charset_types {_TEXTS};
            gzip on;
            gzip_vary on;
            gzip_proxied any;
            gzip_comp_level 4;
            gzip_min_length 1000;
        }}
        location @application {{ proxy_pass http://unix:{run_dir}/{RETURN_SOCKET}; }}
    }}"""
