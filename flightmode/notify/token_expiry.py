"""Finds out when the keys and tokens for third-party services expire.

Our API token and PostgreSQL's passwords never expire, and neither do the tokens of Telegram and
Pushover.  An ntfy token may, and ntfy reports when.  For all others, only the owner can know.
"""

from collections.abc import AsyncIterator, Mapping, Sequence
from datetime import UTC, datetime

from flightmode.config import Config
from flightmode.config.backup import BackupStorage, BackupStorageKind
from flightmode.errors import AddressWrong, NotDelivered
from flightmode.health.reported_facts import ExpiringToken
from flightmode.notify.build_channels import build_target_channels
from flightmode.notify.ntfy import Ntfy

_NEVER = "never"


async def list_expiring_tokens(config: Config, addresses: Mapping[str, Sequence[str]]) -> tuple[ExpiringToken, ...]:
    """Return the tokens that may expire, as far as this machine knows.

    `addresses` has each person's addresses, or none if this machine lacks them.
    """
    found = [_build_storage_token("the key of the backup storage", "backup", config.backup)]
    if config.backup.second is not None:
        found.append(_build_storage_token("the key of the second storage", "backup.second", config.backup.second))
    for key, person in config.people.items():
        what = f"the token for alerts to {person.name or key}"
        if person.token_ends:
            found.append(_token_from_expiry_date(what, person.token_ends))
            continue
        found += [each async for each in _query_ntfy_expiries(what, key, addresses.get(key, ()))]
    return tuple(each for each in found if each is not None)


def _build_storage_token(what: str, section: str, storage: BackupStorage) -> ExpiringToken | None:
    if storage.kind is BackupStorageKind.S3 and not storage.key_ends:
        return ExpiringToken(what, None, f"{section}.key_ends is not set")
    return _token_from_expiry_date(what, storage.key_ends)


def _token_from_expiry_date(what: str, ends: str) -> ExpiringToken | None:
    """Build a token from its configured expiry date.  It expires at the start of that day."""
    if not ends:
        return None
    if ends == _NEVER:
        return ExpiringToken(what, None)
    return ExpiringToken(what, datetime.fromisoformat(ends).replace(tzinfo=UTC).timestamp())


async def _query_ntfy_expiries(what: str, person: str, addresses: Sequence[str]) -> AsyncIterator[ExpiringToken]:
    """Ask each ntfy server when its token expires."""
    for number, address in enumerate(addresses):
        source = f"{person}/{number}"
        try:
            one = build_target_channels(address)[0]
        except AddressWrong:
            # `people test` reports invalid addresses.
            continue
        try:
            if isinstance(one, Ntfy) and one.has_token:
                yield ExpiringToken(what, await one.fetch_token_expiry(), source=source)
        except NotDelivered as failure:
            text = f"{failure.message}, and people.{person}.token_ends is not set"
            yield ExpiringToken(what, None, text, source)
        finally:
            await one.close()
