"""Has the host's PostgreSQL check [postgres.parameters] before they are written there."""

import inspect
import json
import shlex
from collections.abc import Collection

from flightmode.config import Config
from flightmode.config.derived.derived_values import postgres_parameters
from flightmode.model.cluster.member import NodeKind
from flightmode.model.postgres.extension_catalog import (
    PRELOAD,
    extension_packages,
    look_up_extension,
    parse_library_list,
)
from flightmode.model.postgres_tuning import BUFFERS, FITTED
from flightmode.postgres import replication_origin_limit
from flightmode.postgres.conf import dry_run
from flightmode.postgres.settings import minimum_settings, quote_conf_value
from flightmode.provision.checks.edits_without_restart import is_unread_edit
from flightmode.provision.desired.desired_state import TOML, DesiredHost, HostRole
from flightmode.provision.facts.host_facts import HostFacts
from flightmode.remote.port import RemoteHost

_RUN = """
import json, sys
asked = json.load(sys.stdin)
exec(asked.pop("code"))
sys.exit("\\n".join("[postgres.parameters]: " + each for each in complaints(asked)) or 0)
"""


def is_db_config_changing(wanted: DesiredHost, facts: HostFacts) -> bool:
    """Whether this is a database host whose flightmode.toml changes for its services."""
    new = (file for file in wanted.files if file.path == TOML and not is_unread_edit(file, facts))
    return wanted.role is HostRole.DATABASE and any(map(facts.lacks_content, new))


async def find_rejected_settings(
    config: Config, wanted: DesiredHost, facts: HostFacts, remote: RemoteHost
) -> list[str]:
    """Return the errors of this host's PostgreSQL, if it is installed, about the new settings.

    Raises HostUnreachable.
    """
    # A server that is adopted may have PostgreSQL without Python.
    there = {f"postgresql-{config.cluster.postgres_major}", "python3"} <= facts.packages
    # Data of another major are refused by themselves, and would fail any settings.
    reads_data = facts.serves is None or facts.serves[0] == str(config.cluster.postgres_major)
    if not (there and reads_data and is_db_config_changing(wanted, facts)):
        return []
    # The plan checks again once the packages are there.
    major = config.cluster.postgres_major
    due = (e for e in config.postgres.extensions if {*extension_packages([e], major)} - facts.packages)
    asked = encode_dry_run_input(config, wanted.data_dir, [look_up_extension(name).preload for name in due])
    done = await remote.run(dry_run_command(config), stdin=asked)
    return [] if done.status == 0 else done.err.strip().splitlines()


def build_dry_run(config: Config, data_dir: str, absent: Collection[str] = ()) -> dry_run.Question:
    """Build the dry run of the configured settings, without preloading the `absent` libraries."""
    major, parameters = config.cluster.postgres_major, dict(postgres_parameters(config))
    if parameters.get(BUFFERS) == FITTED:
        # Only the node knows the value, and its agent checks it.
        del parameters[BUFFERS]
    for name, value in parameters.items():
        if absent and name.lower() == PRELOAD:
            there = (entry for each, entry in parse_library_list(value).items() if each not in absent)
            parameters[name] = ", ".join(there)
    parameters |= replication_origin_limit.raise_origin_limit(parameters, major)
    lines = (f"{name} = {quote_conf_value(value)}\n" for name, value in parameters.items())
    databases = [each for each in config.nodes.values() if each.kind is NodeKind.DATABASE]
    return dry_run.Question(
        program=f"{config.postgres.bin_dir or f'/usr/lib/postgresql/{major}/bin'}/postgres",
        data_dir=data_dir,
        conf="".join(lines),
        least=minimum_settings(len(databases) - 1),
    )


def encode_dry_run_input(config: Config, data_dir: str, absent: Collection[str] = ()) -> bytes:
    """Build the input of `dry_run_command`.  A setting may hold a secret, so it must not be an argument."""
    asked = build_dry_run(config, data_dir, absent)
    return json.dumps({"code": inspect.getsource(dry_run), **asked}).encode()


def dry_run_command(config: Config) -> str:
    """Return a shell command for root that fails, and names the setting, if PostgreSQL rejects one.

    It leaves no files behind.
    """
    return shlex.join(["runuser", "-u", config.postgres.user, "--", "python3", "-I", "-c", _RUN])
