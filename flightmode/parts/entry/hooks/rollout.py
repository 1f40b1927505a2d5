"""The web entry's steps in a change of the machines."""

from flightmode.model.web.entry_controller_settings import HAPROXY
from flightmode.operations.rollout.hooks import Rollout, RolloutHooks
from flightmode.parts.entry.drain.leaving_machines import drain_leaving_machines
from flightmode.parts.entry.drain.temporary import drain_for_operation, end_operation_drain
from flightmode.parts.entry.haproxy.provision.files import entry_tls_dir
from flightmode.parts.entry.provision.remove_entries import raise_if_entry_kept, remove_entries
from flightmode.shell_template import sh


def _list_next_steps(rollout: Rollout) -> list[str]:
    """Say what the user must do before customers are served through the entries that have just started."""
    cluster_dir = rollout.cluster_dir
    entry = rollout.cluster_dir.config.entry
    names = " and ".join(plan.name for _, plan in rollout.planned if plan.find_start(HAPROXY) is not None)
    if not names:
        return []
    start = (
        f"Start your application on {names}, listening on 127.0.0.1:{entry.port}.\n"
        f"     {entry.health_path} must answer {entry.health_status}, without the database."
    )
    return [
        *([] if cluster_dir.config.app.command else [start]),
        *([] if entry.dns.provider else ["Point the DNS records of your domains at the web entry."]),
        f"Check the web entry on {names}: {sh(t'flightmode entry --config {cluster_dir.path}')}",
    ]


HOOKS = RolloutHooks(
    drain_machine=drain_for_operation,
    drain_leaving=drain_leaving_machines,
    end_drain=end_operation_drain,
    remove_routes=remove_entries,
    list_next_steps=_list_next_steps,
    raise_if_unfinished=raise_if_entry_kept,
    list_machine_dirs=lambda home, machine: [entry_tls_dir(home, machine).parent],
)
