"""What an optional part adds to the making, renewal and recovery of certificates and secrets."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import ClassVar, Protocol

from flightmode.config import Config
from flightmode.model.text.printable import escape_unprintable
from flightmode.operations.credentials.renewal_record import RenewalRecord
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.provision.service_probes.service_login_probe import LoginProbe, was_login_accepted


@dataclass(frozen=True, slots=True)
class SecretTrial:
    """An old secret and its successor, at one port."""

    secret: str
    place: str
    old: LoginProbe
    new: LoginProbe

    def find_problem(self, of_old: str, of_new: str) -> str | None:
        """Return what is wrong with these answers, or None."""
        old, new = (was_login_accepted(self.old.protocol, each) for each in (of_old, of_new))
        if old:
            return f"{self.place} still accepts the old {self.secret}"
        if not new:
            return f"{self.place} does not accept the new {self.secret} ({escape_unprintable(of_new)})"
        if old is None:
            return f"{self.place} is unclear about the old {self.secret} ({escape_unprintable(of_old)})"
        return None


class RenewalProgress(Protocol):
    """What a part needs to know of a renewal to try its old secrets."""

    @property
    def cluster_dir(self) -> ClusterDir: ...

    @property
    def record(self) -> RenewalRecord: ...

    @property
    def with_cache(self) -> bool: ...


@dataclass(frozen=True, slots=True)
class CredentialHooks:
    """A part's certificates and secrets.  The first `Path` is the operator's directory."""

    PLACE: ClassVar[str] = "credentials"

    issue_certificates: Callable[[Config, Path], None] = lambda *_: None
    """Issue new certificates for all of its machines."""
    recover_files: Callable[[Config, Path, Path], None] = lambda *_: None
    """Restore the user's files for `regain`, from a node's /etc/flightmode."""
    write_old_and_new: Callable[[Path, RenewalRecord], None] = lambda *_: None
    """Write the files with which its servers accept both values of a secret."""
    list_trials: Callable[[RenewalProgress, str, str, str], Iterable[SecretTrial]] = lambda *_: ()
    """Return the logins that the first node tries at the second.  The last text has the trusted CAs."""
