"""The setup that `test_port_check.py` shares with other tests."""

from flightmode.operations.checks.port_connectivity import check_ports
from flightmode.provision.network.port_check import PortRoundTrip
from flightmode.remote.port import RemoteCommandResult
from tests.unit.provision.plan_setup import CONFIG, want


class Answers:
    """A host that prints these texts for the three commands."""

    def __init__(self, *texts: str) -> None:
        self.texts, self.commands = list(texts), list[str]()

    async def run(self, command: str, *, stdin: bytes | None = None, within_s: float = 0) -> RemoteCommandResult:
        self.commands.append(command)
        return RemoteCommandResult(0, self.texts.pop(0), "")


async def checked(
    ams: Answers, fra: Answers, *, is_preview: bool = False
) -> tuple[tuple[PortRoundTrip, ...], list[object]]:
    said: list[object] = []
    hosts = [want("ams"), want("fra")]
    return await check_ports(CONFIG, hosts, {"ams": ams, "fra": fra}, said.append, is_preview=is_preview), said
