"""Says what follows from a change of a node's secrets, where the steps don't show it.  Pure."""

from collections.abc import Iterator

from flightmode.alerts.secret_names import HEARTBEAT_SECRET
from flightmode.postgres.system.environment import ENVIRONMENT
from flightmode.provision.desired.desired_state import ETC, SERVER_ENV, DesiredHost
from flightmode.provision.facts.host_facts import HostFacts
from flightmode.provision.steps.plan_file_removals import list_removed_files


def list_secret_cautions(wanted: DesiredHost, facts: HostFacts) -> Iterator[str]:
    """Each sentence continues after the host's name."""
    removed = list_removed_files(wanted, facts)
    if f"{ETC}/secrets/{HEARTBEAT_SECRET}" in removed:
        yield f"stops the outside heartbeat, because secrets/{HEARTBEAT_SECRET} is not on this computer"
    file = next((each for each in wanted.files if each.path == SERVER_ENV), None)
    if file is None and SERVER_ENV in facts.held and SERVER_ENV not in removed:
        # Without its keys an `archive_command` fails, and the WAL fills the disk.
        yield (
            f"keeps {SERVER_ENV}, but this computer lacks it, so a new node gets none. "
            f"Copy it to secrets/{ENVIRONMENT}. If PostgreSQL no longer needs its variables, create an empty file there"
        )
    if file is not None and facts.release and facts.serves is not None and facts.lacks_content(file):
        yield f"uses the new secrets/{ENVIRONMENT} only after `flightmode restart {wanted.name}`"
