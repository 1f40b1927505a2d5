"""The names by which a database node keeps its secrets from PostgreSQL.

The agent and the steward run as PostgreSQL's user, because they work on its files.  A group that
only their units give opens the secrets.  docs/reference/security.md has the reasons.
"""

from typing import Final

NODE_GROUP: Final = "flightmode-node"
"""PostgreSQL's user is no member, so neither its server nor a login as that user gets it."""
CLOSED: Final = ("/etc/flightmode/secrets", "/etc/flightmode/tls")
"""The directories that only this group may enter."""
SHIELD: Final = "CAP_NET_BROADCAST"
"""A capability that allows nothing of note.  A process that lacks it can't trace one that has it,
or read its memory and environment, even with the same user (ptrace(2), "access mode checking")."""
POSTGRES_TLS: Final = "postgres-tls"
"""The directory beside `tls` with PostgreSQL's own certificate, which is for no client."""
PROXY_USER: Final = "flightmode-pooler"
"""Runs the proxy on a database node."""
PROXY_UNIT_NAME: Final = "proxy"
"""The organizational unit in the certificate of a node's proxy.  Its common name is the node's."""
PROXY_OF: Final = "proxy:"
"""Precedes the node's name where the API names the holder of such a certificate."""
PROXY_FILES_UNIT: Final = "flightmode-pooler-files"
"""The stem of the units that send a node's proxy the files that its user can't open."""
PROXY_FILES_SOCKET: Final = f"/run/{PROXY_FILES_UNIT}.sock"
