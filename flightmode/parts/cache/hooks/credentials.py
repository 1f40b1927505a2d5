"""The cache's certificates, and its steps in `secrets renew`."""

from collections.abc import Iterator
from pathlib import Path

from flightmode.config.derived.derived_values import cache_of
from flightmode.model.app import cache
from flightmode.model.cluster.member import NodeKind
from flightmode.operations.credentials.hooks import CredentialHooks, RenewalProgress, SecretTrial
from flightmode.operations.credentials.renewal_record import RenewalRecord, write_secret
from flightmode.parts.cache.provision import credentials
from flightmode.pki import read_secret
from flightmode.pki.passwords import BOTH
from flightmode.provision.service_probes.service_login_probe import LoginProbe, PortProtocol


def _write_old_and_new(home: Path, record: RenewalRecord) -> None:
    if cache.SECRET in record.old:
        accepted = dict.fromkeys((*credentials.list_accepted_secrets(home), record.cache_secret))
        write_secret(home, cache.SECRET + BOTH, "".join(f"{x}\n" for x in accepted))


def _list_trials(renewal: RenewalProgress, source: str, target: str, trusted: str) -> Iterator[SecretTrial]:
    config, home = renewal.cluster_dir.config, renewal.cluster_dir.home
    found, node, tls = cache_of(config), config.nodes[target], credentials.cache_tls_dir(home, source)
    if found is None or not renewal.with_cache:
        return
    own = (tls / "client.crt").read_text() + (tls / "client.key").read_text()
    logins = [("Sentinel", found.sentinel_port, "default", cache.STEERER)]
    logins += [("Sentinel", found.sentinel_port, cache.WATCHER, cache.WATCHER)]
    if node.kind is NodeKind.DATABASE:
        accounts = (cache.APP, cache.NODE, cache.STEERER, cache.WATCHER)
        logins += [("server", found.server_port, each, each) for each in accounts]
        logins += [("server", found.server_port, cache.QUEUE, cache.APP)]
    secrets = (renewal.record.old[cache.SECRET], read_secret(home / "secrets", cache.SECRET))
    for kind, port, user, account in logins:
        requests = (f"AUTH {user} {credentials.derive_password(each, account)}\r\n" for each in secrets)
        old, new = (LoginProbe(PortProtocol.CACHE, node.host, port, x, trusted, own) for x in requests)
        yield SecretTrial(f"password of `{user}`", f"the cache's {kind} on {target}", old, new)


HOOKS = CredentialHooks(
    issue_certificates=credentials.issue_cache_certificates,
    write_old_and_new=_write_old_and_new,
    list_trials=_list_trials,
)
