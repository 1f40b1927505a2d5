"""Renders the rotation of PostgreSQL's log.  Pure."""

from flightmode.config import Config, locations_of


def render_logrotate_config(config: Config, name: str) -> str:
    """The logrotate configuration for PostgreSQL's log. Everything else logs to journald.

    It uses copytruncate, because PostgreSQL keeps the file open (O_APPEND) as long as it runs.
    """
    user = config.postgres.user
    log = _escape_glob(str(locations_of(config, name).postgres_log))
    return (
        "# Made by `flightmode provision`.\n"
        f"{log} {{\n"
        f"    su {user} {user}\n"
        "    daily\n"
        "    maxsize 100M\n"
        "    rotate 14\n"
        "    copytruncate\n"
        "    compress\n"
        "    delaycompress\n"
        "    missingok\n"
        "    notifempty\n"
        "}\n"
    )


def _escape_glob(path: str) -> str:
    """Escape a path to match one file: logrotate expands wildcards (logrotate(8), glob(7))."""
    plain = "".join(f"[{each}]" if each in "*?[" else each for each in path)
    if not any(mark in path for mark in " '\"\\{}#"):
        return plain
    return '"' + plain.replace("\\", "\\\\").replace('"', '\\"') + '"'
