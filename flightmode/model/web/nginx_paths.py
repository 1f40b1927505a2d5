"""Where an entry's nginx meets its HAProxy, and where it finds the static files."""

from typing import Final

PACKAGE: Final = "nginx"
UNIT: Final = "flightmode-nginx.service"
DEBIAN_UNIT: Final = "nginx.service"
PROGRAM: Final = "/usr/sbin/nginx"
BODIES_DIR: Final = "/var/lib/flightmode-nginx"
"""Holds the bodies of unknown length while they arrive."""
FILES_SOCKET: Final = "nginx-files.sock"
STAGING_FILES_SOCKET: Final = "nginx-staging-files.sock"
BODIES_SOCKET: Final = "nginx-bodies.sock"
RETURN_SOCKET: Final = "from-nginx.sock"
"""HAProxy listens here for what nginx passes on.  All sockets are in the entry's run directory."""
STATIC: Final = "static"
"""The directory beside an application's releases that holds their static files."""
SERVED: Final = "served"
"""A link in that directory.  It leads to a tree in which each file's path is its URL."""
