"""Says what follows from a change of a node's secrets, where the steps don't show it.  Pure."""

import hashlib
from collections.abc import Iterator

from flightmode.notify.build_channels import HEARTBEAT_SECRET
from flightmode.postgres.system.environment import ENVIRONMENT
from flightmode.provision.desired_state import ETC, DesiredHost
from flightmode.provision.host_facts import HostFacts
from flightmode.provision.plan_file_removals import list_removed_files


def list_secret_cautions(wanted: DesiredHost, facts: HostFacts, release: str) -> Iterator[str]:
    """Each sentence continues after the host's name."""
    if f"{ETC}/secrets/{HEARTBEAT_SECRET}" in list_removed_files(wanted, facts, release):
        yield f"stops the outside heartbeat, because secrets/{HEARTBEAT_SECRET} is not on this computer"
    for file in wanted.files:
        if file.path == f"{ETC}/secrets/{ENVIRONMENT}" and facts.release and facts.serves is not None:
            held = facts.held.get(file.path)
            if held is None or held.digest != hashlib.sha256(file.content).hexdigest():
                yield f"uses the new secrets/{ENVIRONMENT} only after `flightmode restart {wanted.name}`"
