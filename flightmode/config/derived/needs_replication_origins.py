"""Derives from [proxy] whether the cluster needs replication origins."""

from flightmode.config.schema import Config


def needs_replication_origins(config: Config) -> bool:
    """Whether `replay` is on for any client."""
    proxy = config.proxy
    pools = [each.replay or proxy.replay for each in proxy.databases.values()] or [proxy.replay]
    users = [each.replay or "off" for each in proxy.users.values()]
    return any(mode != "off" for mode in (*pools, *users))
