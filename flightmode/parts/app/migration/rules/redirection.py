"""Points a migration's variables from the proxy's port to the guard's.  Pure."""

import re
from collections.abc import Mapping


def redirect_variables(variables: Mapping[str, str], host: str, port: int, new_port: int) -> dict[str, str]:
    """Return the variables with the new port, wherever they mean the proxy at `host`.

    A variable that holds only the port, such as DB_PORT, is left alone if DB_HOST, DB_HOSTNAME or DB_SERVER names
    another host.
    """
    hosts = {host, f"[{host}]", "127.0.0.1", "localhost"}
    any_host = "|".join(map(re.escape, sorted(hosts)))
    in_url = re.compile(rf"(?<![\w.-])({any_host}):{port}\b")
    names_host = re.compile(rf"\bhost=({any_host})(?![\w.-])")
    redirected = {}
    for name, value in variables.items():
        siblings = (variables.get(name.replace("PORT", word)) for word in ("HOST", "HOSTNAME", "SERVER"))
        if value == str(port) and "PORT" in name and all(other in hosts for other in siblings if other):
            redirected[name] = str(new_port)
        elif names_host.search(value):
            redirected[name] = re.sub(rf"\bport={port}\b", f"port={new_port}", value)
        else:
            redirected[name] = in_url.sub(rf"\g<1>:{new_port}", value)
    return redirected
