"""[api] of flightmode.toml: what the nodes' API offers to callers without a certificate."""

from typing import Final

from pydantic import Field

from flightmode.config.section import Section

OF_NEW_CLUSTERS: Final = {"token": False, "public_status": False}
"""What `init` writes.  The defaults are the opposite, so that an older file keeps its meaning."""


class ApiSettings(Section):
    """What the nodes' API offers to callers without a certificate."""

    token: bool = Field(
        default=True,
        description="The database nodes accept the token in secrets/api-token, for your own "
        "scripts. It allows everything, also a failover that loses data. If you write `true`, "
        "`flightmode provision` creates that file. `flightmode init` writes `false`.",
    )
    public_status: bool = Field(
        default=True,
        description="Everybody who reaches the port may read the status, the metrics, the history "
        "and the list of backups. With `false`, they only get the yes or no of /primary, /replica "
        "and /health. `flightmode init` writes `false`.",
    )

    @property
    def asks_for_token(self) -> bool:
        """Whether the file itself says `token = true`."""
        return self.token and "token" in self.model_fields_set
