"""Runs `patroni_round.py` with the `flightmode` of e7cd0cbe, and gives that package today's names.

The cluster and the lab are the old ones.  The clients and the check of their ledger are this tree's.
"""

import runpy
import sys
from functools import partial
from importlib import import_module
from pathlib import Path
from pkgutil import resolve_name
from types import ModuleType

from psycopg import AsyncConnection

_THIS_TREE = Path(__file__).resolve().parents[1] / "flightmode"
_MODULES = {
    "config.derived.derived_values": "config.derive",
    "demo.cluster.config_files": "demo.cluster.files",
    "demo.cluster.host_names": "demo.cluster.names",
    "demo.lab.cleanup_record": "demo.lab.run_record",
    "demo.lab.kill_processes": "demo.lab.kill",
    "demo.lab.lab_interface": "demo.lab.port",
    "demo.lab.namespace_lab": "demo.lab.namespaces",
    "demo.lab.run_commands": "demo.lab.commands",
    "model.postgres.postgres_state": "model.server",
}
"""Today's name, and the old one."""
_MEMBERS = {
    "demo.cluster.api_client": {"request_switchover": "ask_for_switchover"},
    "demo.cluster.cluster:DemoCluster": {"read_state": "picture", "postmaster_pid": "postmaster"},
    "demo.cluster.cluster:Picture": {"is_healthy": "whole"},
    "demo.cluster.files": {"chown_to_node_user": "give_away"},
    "demo.lab.cgroup": {"LabCgroups": "Cgroups"},
    "demo.lab.cpu_priority": {"raise_cpu_priority": "prefer"},
    "demo.lab.kill": {"remove_dir_and_shm": "remove"},
    "demo.lab.namespaces:NamespaceLab": {"scratch_dir": "scratch", "power_off": "power_loss"},
    "demo.lab.run_record": {"record_for_directory": "record_in"},
    "model.server": {"PostgresRunState": "Run"},
    "pki": {"CertificateAuthority": "Authority"},
    "pki:Authority": {"issue_server": "issue_peer"},
}
"""The same within an old module or class."""


def _add_new_names() -> None:
    for new, old in _MODULES.items():
        sys.modules[f"flightmode.{new}"] = import_module(f"flightmode.{old}")
    for place, names in _MEMBERS.items():
        owner = resolve_name(f"flightmode.{place}")
        for new, old in names.items():
            setattr(owner, new, getattr(owner, old))


def _use_todays_clients() -> None:
    import_module("flightmode.demo.load").__path__ = [str(_THIS_TREE / "demo" / "load")]
    # They need two modules that the old package lacks.  Today's `login` would import too much that has changed.
    polling, login = ModuleType("flightmode.polling"), ModuleType("flightmode.postgres.sql.login")
    vars(polling).update(Poll=runpy.run_path(str(_THIS_TREE / "polling.py"))["Poll"])
    vars(login).update(connect_as_client=partial(AsyncConnection.connect, autocommit=True))
    sys.modules.update({each.__name__: each for each in (polling, login)})


if __name__ == "__main__":
    _add_new_names()
    _use_todays_clients()
    runpy.run_module("patroni_round", run_name="__main__")
