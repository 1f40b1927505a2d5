"""The list of all secrets, with the holders, the purpose and the renewal of each.  Pure.

The witness's files, the masking of a bundle, `secrets renew` and the tables in reference/security.md follow
from it.  tests/house/test_secrets.py fails if the code uses a secret that is not here.
"""

from dataclasses import dataclass
from enum import StrEnum
from fnmatch import fnmatchcase
from typing import Final

from flightmode.alerts.secret_names import HEARTBEAT_SECRET, addresses_secret_name
from flightmode.backups.pgbackrest.settings import KEY, KEY_ID, PASSPHRASE, RENEWALS, SECOND_FILES, SSH_KEY
from flightmode.config.derived.derive_entry_site import CA_SECRET, CERTIFICATE_SECRET, DNS_SECRET
from flightmode.config.rules.database_owner_rules import OWNER_SECRET
from flightmode.model.app import cache, uploads
from flightmode.model.app.app_role import APP
from flightmode.model.cluster.signing_keys import ORDER_KEY
from flightmode.model.monitoring import status_page_push_report
from flightmode.model.web import floating_address, staging_site
from flightmode.pki.ci_certificate_allowlist import CI_CERTIFICATES
from flightmode.pki.deputy_certificate_allowlist import ADMISSIONS
from flightmode.pki.metrics_token import METRICS_TOKEN
from flightmode.pki.password_change_log import CHANGES
from flightmode.pki.passwords import API_TOKEN, BOTH, HEARTBEAT_KEY
from flightmode.pki.revoked_serials import REVOKED
from flightmode.postgres.system.environment import ENVIRONMENT
from flightmode.postgres.system.password_files import OWN

RENEWAL_RECORD: Final = "ca/renewal.json"
NOT_SECRET: Final = (ADMISSIONS, CHANGES, CA_SECRET, CI_CERTIFICATES, RENEWALS, REVOKED)
"""These files lie among the secrets, and open nothing."""


class SecretHolder(StrEnum):
    """A person or a machine that has a secret."""

    OPERATOR = "you"
    DATABASE = "database nodes"
    WITNESS = "the witness"
    APPLICATION = "application machines"
    ENTRY = "web entries"
    DEPUTY = "a deputy"
    CI = "your CI"


@dataclass(frozen=True, slots=True)
class SecretKind:
    """One kind of secret."""

    title: str
    holders: tuple[SecretHolder, ...]
    opens: str
    names: tuple[str, ...] = ()
    """Its files in secrets/, as shell patterns."""
    paths: tuple[str, ...] = ()
    """Its other files in the cluster's directory, as shell patterns."""
    by_hand: str = ""
    """How the operator renews it.  Empty if `flightmode secrets renew` does."""


_YOU: Final = (SecretHolder.OPERATOR,)
_DATABASES: Final = (*_YOU, SecretHolder.DATABASE)
_NODES: Final = (*_DATABASES, SecretHolder.WITNESS)
_PROVISION: Final = "and run `flightmode provision`"

SSH_LOGIN: Final = SecretKind(
    "your SSH key",
    _YOU,
    "root on every machine, and so every secret there",
    by_hand="Replace it in `authorized_keys` on every machine, and in your provider's account",
)
APP_SECRETS: Final = SecretKind(
    "your application's own secrets",
    (*_YOU, SecretHolder.APPLICATION),
    "whatever `app.secrets_file` and `app.staging.secrets_file` hold",
    by_hand="Replace each at its provider, and run `flightmode env set --secret NAME`. For the staging site, edit its "
    "file, and run `flightmode deploy --staging`",
)
CI_SECRET: Final = SecretKind(
    "a secret for CI",
    (SecretHolder.CI,),
    "deploys, rollbacks and the status, and so all that your application can read",
    by_hand="A new CA voids it. Run `flightmode ci remove` and `flightmode ci add`, and give CI the new one",
)
ALL_SECRETS: Final = (
    SSH_LOGIN,
    SecretKind("the CAs' keys", _YOU, "everything that a certificate opens", paths=("ca/**/*.key",)),
    SecretKind("your certificate", _YOU, "etcd, and every request of the API", paths=("operator/*.key",)),
    SecretKind(
        "a node's certificates",
        _NODES,
        "etcd. A database node's opens every request of the API, and the witness's no order",
        paths=("nodes/**/*.key",),
    ),
    SecretKind(
        "the certificates of proxies, entries and the cache",
        (*_NODES, SecretHolder.APPLICATION, SecretHolder.ENTRY),
        "reports to the API, the entries' peer port, and the cache's ports",
        paths=("apps/**/*.key", "entries/**/*.key", "parts/**/*.key", "cache/**/*.key"),
    ),
    SecretKind(
        "a deputy's certificate",
        (*_YOU, SecretHolder.DEPUTY),
        "the deputy's page",
        paths=("people/*.p12",),
        by_hand="A new CA voids it. Give each deputy a new file: `flightmode people add`",
    ),
    CI_SECRET,
    SecretKind(
        "the owners' passwords",
        (*_DATABASES, SecretHolder.APPLICATION),
        "the owner's databases",
        names=(APP, f"{APP}{BOTH}", f"{OWNER_SECRET}*"),
    ),
    SecretKind(
        "the passwords of Flightmode's roles",
        _DATABASES,
        "a copy of all data, from a node's address",
        names=tuple(OWN.values()),
    ),
    SecretKind("the API's token, with `api.token`", _DATABASES, "every request of the API", names=(API_TOKEN,)),
    SecretKind(
        "the key of orders",
        _DATABASES,
        "with etcd: giving orders, and the keys of an ordered certificate",
        names=(ORDER_KEY,),
    ),
    SecretKind(
        "the heartbeat key",
        _NODES,
        "forged heartbeats and promises between nodes, the links in alerts, and `/metrics`",
        names=(HEARTBEAT_KEY,),
    ),
    SecretKind(
        "the metrics token",
        _YOU,
        "`/metrics`, for your Prometheus",
        paths=(f"operator/{METRICS_TOKEN}",),
        by_hand="It changes with the heartbeat key. Run `flightmode monitoring scrape` again",
    ),
    SecretKind(
        "the token of a runner of releases",
        (SecretHolder.APPLICATION,),
        "with that machine's certificate: the steps of a deploy for that machine. It follows from the heartbeat key",
    ),
    SecretKind(
        "an adopted server's environment",
        _DATABASES,
        "whatever your own `archive_command` reaches",
        names=(ENVIRONMENT,),
        by_hand=f"Replace the keys in it, {_PROVISION}. Then run `flightmode restart` for each database node",
    ),
    SecretKind("the backups' passphrase", _DATABASES, "the content of the backups", names=(PASSPHRASE,)),
    SecretKind(
        "the key of the backup storage",
        _DATABASES,
        "reading, writing and deleting the encrypted backups",
        names=(KEY_ID, KEY, SSH_KEY),
        by_hand=f"Make a new key at the provider, save it, {_PROVISION}. Then revoke the old one",
    ),
    SecretKind(
        "the key of the second backup storage",
        _DATABASES,
        "reading, writing and deleting the encrypted backups there",
        names=tuple(SECOND_FILES.values()),
        by_hand=f"Make a new key at the provider, save it, {_PROVISION}. Then revoke the old one",
    ),
    SecretKind(
        "the cache's secret",
        _DATABASES,
        "all accounts of the cache. Application machines get only `CACHE_URL` and `QUEUE_URL`",
        names=(cache.SECRET, f"{cache.SECRET}{BOTH}"),
    ),
    SecretKind(
        "the password of the cache's watcher",
        (*_NODES, SecretHolder.APPLICATION),
        "asking which cache server is the primary",
        names=(cache.WATCHER_SECRET,),
    ),
    SecretKind(
        "the staging site's password", _YOU, "the staging site. Entries have only a hash", names=(staging_site.SECRET,)
    ),
    SecretKind(
        "the key of the status page's bucket",
        _NODES,
        "writing your status page",
        names=(status_page_push_report.KEY_ID, status_page_push_report.KEY),
        by_hand=f"Make a new key at the provider, save it, {_PROVISION}. Then revoke the old one",
    ),
    SecretKind(
        "the keys of the uploads' buckets",
        (*_YOU, SecretHolder.APPLICATION),
        "reading, writing and deleting your application's files, or the staging site's",
        names=(*uploads.KEY_FILES, *uploads.STAGING_KEY_FILES),
        by_hand=f"Make a new key at the provider, save it, {_PROVISION} or `deploy --staging`. Then revoke the old one",
    ),
    SecretKind(
        "the DNS credentials",
        _DATABASES,
        "your site's DNS records, and so certificates for it",
        names=(DNS_SECRET,),
        by_hand=f"Make new ones at the provider, save them, {_PROVISION}. Then revoke the old ones",
    ),
    SecretKind(
        "the floating address's token",
        (*_DATABASES, SecretHolder.ENTRY),
        "all that your provider lets the token do",
        names=(floating_address.SECRET,),
        by_hand=f"Make a new one at the provider, save it, {_PROVISION}. Then revoke the old one",
    ),
    SecretKind(
        "your own certificate for the site",
        (*_YOU, SecretHolder.ENTRY),
        "posing as your site",
        names=(CERTIFICATE_SECRET,),
        by_hand=f"Get one with a new key, save it, {_PROVISION}. Then revoke the old one",
    ),
    SecretKind(
        "the keys of an ordered certificate",
        (SecretHolder.DATABASE, SecretHolder.ENTRY),
        "posing as your site. They are sealed in etcd, and not in your directory",
        by_hand="Each order has a new key. Revoke a stolen one at the certificate authority",
    ),
    SecretKind(
        "the alert addresses",
        _NODES,
        "reading and sending your alerts",
        names=(addresses_secret_name("*"),),
        by_hand=f"Revoke their tokens, give new ones to `flightmode people add`, {_PROVISION}",
    ),
    SecretKind(
        "the outside heartbeat's URL",
        _NODES,
        "hiding an outage from the service that watches you",
        names=(HEARTBEAT_SECRET,),
        by_hand=f"Make a new check at that service, save its URL, {_PROVISION}",
    ),
    APP_SECRETS,
    SecretKind(
        "the record of an unfinished renewal",
        _YOU,
        "what the old secrets still open, the cache and the backups. It is deleted at the end",
        paths=(RENEWAL_RECORD,),
    ),
)


def find_secret(name: str) -> SecretKind | None:
    """Return the secret that a file in secrets/ holds.  None: the name is not one of ours."""
    matches = (each for each in ALL_SECRETS if any(fnmatchcase(name, x) for x in each.names))
    return next(matches, None)
