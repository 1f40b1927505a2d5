"""The password of the staging site, as the operator's directory has it."""

from dataclasses import replace
from pathlib import Path

from flightmode.config import Config
from flightmode.config.derived.app_machine_selection import find_staging_machine
from flightmode.config.derived.derive_entry_site import entry_machines, normalize_domain
from flightmode.model.web.staging_site import SECRET, StagingSite, digest_password
from flightmode.pki import create_missing_secrets, read_secret
from flightmode.provision.desired.desired_state import HostBundle


def describe_staging_site(config: Config, home: Path) -> StagingSite | None:
    """Return what the entries get.  Creates the password once.  Raises FileMissing, FileUnsafe."""
    table, machine = config.app.staging, find_staging_machine(config)
    if machine is None:
        return None
    create_missing_secrets(home / "secrets", (SECRET,))
    digest = digest_password(read_secret(home / "secrets", SECRET))
    return StagingSite(normalize_domain(table.domain), machine, table.port, digest)


def add_site_password(config: Config, home: Path, machine: str, bundle: HostBundle) -> HostBundle:
    """Tell the machine's entry of the staging site."""
    return replace(bundle, staging=describe_staging_site(config, home)) if machine in entry_machines(config) else bundle
