"""The password of the staging site, as the operator's directory has it."""

from pathlib import Path

from flightmode.config import Config
from flightmode.config.entry_site import normalize_domain
from flightmode.config.machines import find_staging_machine
from flightmode.model.staging_site import SECRET, StagingSite, digest_password
from flightmode.pki import create_missing_secrets, read_secret


def describe_staging_site(config: Config, home: Path) -> StagingSite | None:
    """Return what the entries get.  Creates the password once.  Raises FileMissing, FileUnsafe."""
    table, machine = config.app.staging, find_staging_machine(config)
    if machine is None:
        return None
    create_missing_secrets(home / "secrets", (SECRET,))
    digest = digest_password(read_secret(home / "secrets", SECRET))
    return StagingSite(normalize_domain(table.domain), machine, table.port, digest)
