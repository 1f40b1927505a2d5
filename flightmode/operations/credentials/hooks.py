"""What an optional part adds to the making, renewal and recovery of certificates and secrets."""

from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, ClassVar

from flightmode.config import Config

if TYPE_CHECKING:
    from flightmode.operations.credentials.renew_secrets import SecretRenewal
    from flightmode.operations.credentials.verify_old_secrets_refused import OldSecretChecks, SecretTrial


async def _do_nothing(_: object) -> None:
    return None


@dataclass(frozen=True, slots=True)
class CredentialHooks:
    """A part's certificates and secrets.  The first `Path` is the operator's directory."""

    PLACE: ClassVar[str] = "credentials"

    issue_certificates: Callable[[Config, Path], None] = lambda *_: None
    """Issue new certificates for all of its machines."""
    recover_files: Callable[[Config, Path, Path], None] = lambda *_: None
    """Restore the user's files for `regain`, from a node's /etc/flightmode."""
    write_old_and_new: Callable[["SecretRenewal"], None] = lambda _: None
    """Write the files with which its servers accept both values of a secret."""
    prepare_clients: Callable[["SecretRenewal"], Awaitable[None]] = _do_nothing
    """Make its clients trust the new CA, before the first server shows a certificate from it."""
    list_trials: Callable[["OldSecretChecks", str, str, str], Iterable["SecretTrial"]] = lambda *_: ()
    """Return the logins that the first node tries at the second.  The last text has the trusted CAs."""
