"""The user, port and key with which Flightmode logs in to a host."""

from dataclasses import dataclass
from pathlib import Path

from flightmode.model.hosts.api_and_ssh_address import ssh_login_arguments


@dataclass(frozen=True, slots=True)
class SshLogin:
    """How to reach hosts."""

    user: str
    port: int
    key: Path | None
    """A private key; None: what the agent and ~/.ssh have."""
    known_hosts: Path
    alias: str | None = None
    """What `ssh` is given in place of the address.  The key stays pinned by address and port."""

    def list_options(self) -> list[str]:
        """Return the options that tell `ssh` of this login."""
        options = ["-l", self.user, "-p", str(self.port)]
        if self.key is not None:
            # `-i` can't name a path with a percent sign.
            escaped = str(self.key).replace("\\", "\\\\").replace('"', '\\"').replace("%", "%%")
            options.append(f'-oIdentityFile="{escaped}"')
        return options

    def format_command(self, program: str, host: str) -> str:
        """Return what a person types to try the same."""
        return f"{program} {ssh_login_arguments(self.alias or host, self.user, self.port, self.key)}"
