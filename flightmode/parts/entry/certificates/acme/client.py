"""The child process of `subprocess_client.py`: one call to the authority, with certbot's library.

It reads the request from its standard input, and prints the answer, both in JSON.
"""

import base64
import json
import math
import signal
import ssl
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import astuple
from typing import Any, Final

import requests
from acme import challenges, crypto_util, errors, messages
from acme.client import ClientV2
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from josepy.errors import Error as JoseError
from josepy.json_util import encode_b64jose
from josepy.jwk import JWK

from flightmode.errors import AcmeError, OrderFailed, SiteCertificateInvalid
from flightmode.model.web.entry import is_wildcard, strip_wildcard
from flightmode.parts.entry.certificates.acme.error_messages import describe_failure, describe_refusal
from flightmode.parts.entry.certificates.acme.http_transport import AcmeNetwork
from flightmode.pki.validate_site_certificate import describe_certificate, validate_and_order_pem
from flightmode.signals import reset_signals

_FAILURES: Final = (errors.Error, JoseError, OSError, ValueError, LookupError, TypeError)
"""The last three come from an answer that is not ACME."""
_FIRST_PAUSE_S: Final = 0.1
_LONGEST_PAUSE_S: Final = 5.0
_UNKNOWN_ORDER: Final = (403, 404)


class AcmeClient:
    """The calls of `AcmeAuthority` in `certificates/port.py`, with results that fit into JSON."""

    def __init__(self, directory: str, domains: Sequence[str], email: str, net: AcmeNetwork) -> None:
        self._domains = list(domains)
        self._email = email
        self._net = net
        self._uses_dns = any(map(is_wildcard, domains))
        self._acme = ClientV2(ClientV2.get_directory(directory, net), net)
        # Any JSON object passes for a directory.
        self._nonces: str = self._acme.directory["newNonce"]

    def advice(self, pem: str) -> tuple[float, tuple[float, float] | None, float | None]:
        try:
            window = self._window(pem) if pem else None
        except (*_FAILURES, x509.ExtensionNotFound):
            # Not every authority has ARI, and the renewal does not depend on it.
            window = None
        return self._net.server_time_s(), window, self._net.retry_after_s() or None

    def place(self, account_key: str) -> tuple[str, str, float]:
        self._log_in(account_key)
        key = _generate_key_pem()
        order = self._acme.new_order(crypto_util.make_csr(key.encode(), self._domains))
        if not order.uri:
            raise ValueError("an order without a URL")
        return order.uri, key, self._net.server_time_s()

    def list_challenges(self, account_key: str, url: str) -> list[tuple[str, str]]:
        self._log_in(account_key)
        order = self._order(url)
        if order.status != messages.STATUS_PENDING or not self._uses_dns:
            return []
        offers = list(self._find_offers(order))
        if not {domain for domain, _ in offers} <= {*map(strip_wildcard, self._domains)}:
            raise OrderFailed("the authority asks for a domain that is not ours. Ask its operator")
        return [
            (offer.chall.validation_domain_name(domain), offer.chall.validation(self._net.key))
            for domain, offer in offers
        ]

    def finish(self, account_key: str, url: str, key: str) -> tuple[str, tuple[Any, ...]]:
        self._log_in(account_key)
        chain = self._fetch(self._certificate_url(url, key)).text
        try:
            pem = validate_and_order_pem(f"{chain}\n{key}".encode(), self._domains, self._net.server_time_s())
        except SiteCertificateInvalid as wrong:
            why = wrong.message.partition(". ")[0]
            raise AcmeError(f"the authority has sent a useless certificate: {why}. Ask its operator") from None
        return pem.decode(), astuple(describe_certificate(pem))

    def _window(self, pem: str) -> tuple[float, float] | None:
        leaf = x509.load_pem_x509_certificate(pem.encode())
        if leaf.not_valid_after_utc.timestamp() < self._net.server_time_s():
            return None
        issuer = leaf.extensions.get_extension_for_class(x509.AuthorityKeyIdentifier).value
        serial = leaf.serial_number.to_bytes(leaf.serial_number.bit_length() // 8 + 1)
        parts = (base64.urlsafe_b64encode(part) for part in (issuer.key_identifier or b"", serial))
        name = ".".join(part.decode().rstrip("=") for part in parts)
        reply = self._net.get(f"{self._acme.directory['renewalInfo'].rstrip('/')}/{name}")
        window = messages.RenewalInfo.from_json(reply.json()).suggested_window
        return (window.start.timestamp(), window.end.timestamp()) if window.start < window.end else None

    def _log_in(self, account_key: str) -> None:
        self._net.key = JWK.load(account_key.encode())
        wanted = messages.NewRegistration.from_data(email=self._email.strip() or None, terms_of_service_agreed=True)
        try:
            self._acme.new_account(wanted)
        except errors.ConflictError as known:
            body = messages.Registration()
            self._net.account = messages.RegistrationResource(body=body, uri=known.location)

    def _certificate_url(self, url: str, key: str) -> str:
        """Take the order from its present state to its end."""
        pause_s = _FIRST_PAUSE_S
        has_answered = False
        while True:
            order = self._order(url)
            if order.status == messages.STATUS_VALID and order.certificate:
                return str(order.certificate)
            if order.status == messages.STATUS_INVALID:
                raise OrderFailed(self._why_invalid(order))
            if order.status == messages.STATUS_READY:
                csr = crypto_util.make_csr(key.encode(), self._domains)
                self._acme.begin_finalization(messages.OrderResource(body=order, csr_pem=csr))
            elif order.status == messages.STATUS_PENDING and not has_answered:
                self._answer(order)
                has_answered = True
            time.sleep(max(pause_s, self._net.retry_after_s()))
            pause_s = min(2 * pause_s, _LONGEST_PAUSE_S)

    def _order(self, url: str) -> Any:
        try:
            return messages.Order.from_json(self._fetch(url).json())
        except messages.Error, errors.ClientError:
            if self._net.status in _UNKNOWN_ORDER:
                raise OrderFailed("the authority has forgotten the order") from None
            raise

    def _authorizations(self, order: Any) -> list[Any]:
        documents = (self._fetch(url).json() for url in order.authorizations)
        return [messages.Authorization.from_json(document) for document in documents]

    def _find_offers(self, order: Any) -> Iterator[tuple[str, Any]]:
        """Yield each domain that is not validated yet, without its `*.`, and its challenge."""
        kind, way = (challenges.DNS01, "DNS") if self._uses_dns else (challenges.HTTP01, "HTTP")
        for authorization in self._authorizations(order):
            if authorization.status != messages.STATUS_PENDING:
                continue
            offer = next((challenge for challenge in authorization.challenges if type(challenge.chall) is kind), None)
            if offer is None:
                raise OrderFailed(
                    f"the authority does not validate {authorization.identifier.value} over {way}. Choose "
                    'another entry.acme_directory, or set entry.certificate = "own"'
                )
            yield strip_wildcard(authorization.identifier.value.lower()), offer

    def _answer(self, order: Any) -> None:
        """Tell the authority that the TXT records or the entries are ready."""
        for _, offer in self._find_offers(order):
            if offer.status == messages.STATUS_PENDING:
                self._acme.answer_challenge(offer, offer.chall.response(self._net.key))

    def _why_invalid(self, order: Any) -> str:
        try:
            authorizations = self._authorizations(order)
        except messages.Error:
            # The authority forgets them when they expire.
            authorizations = []
        for authorization in authorizations:
            for offer in authorization.challenges:
                if offer.error is not None:
                    return describe_refusal(offer.error, authorization.identifier.value, by_dns=self._uses_dns)
        return describe_refusal(order.error) if order.error else "the order has expired"

    def _fetch(self, url: str) -> requests.Response:
        return self._net.post(url, None, new_nonce_url=self._nonces)


def _generate_key_pem() -> str:
    key = ec.generate_private_key(ec.SECP256R1())
    plain = serialization.NoEncryption()
    pem = key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, plain)
    return pem.decode()


def _generate_account_key() -> tuple[str, str]:
    pem = _generate_key_pem()
    return pem, encode_b64jose(JWK.load(pem.encode()).thumbprint())


def handle_call(verb: str, arguments: Sequence[str], settings: Sequence[Any]) -> dict[str, Any]:
    """Make one call.  Return its result, or its problem."""
    if verb == "new_key":
        return {"result": _generate_account_key()}
    directory, domains, email, roots = settings
    try:
        net = AcmeNetwork(roots)
    except ssl.SSLError, ValueError:
        return _failure_reply("the secret entry-ca is not in PEM. Save the authority's roots there again")
    try:
        call: Callable[..., object] = getattr(AcmeClient(directory, domains, email, net), verb)
        return {"result": call(*arguments)}
    except AcmeError as failure:
        return _failure_reply(failure.message, has_ended=isinstance(failure, OrderFailed))
    except _FAILURES as failure:
        return _failure_reply(describe_failure(failure, directory, net.status), net.retry_after_s())
    finally:
        net.session.close()


def _failure_reply(problem: str, retry_after_s: float = 0.0, *, has_ended: bool = False) -> dict[str, Any]:
    return {"problem": problem, "retry_after_s": retry_after_s, "has_ended": has_ended}


def main() -> None:
    """Answer one request."""
    request = json.load(sys.stdin)
    # The parent kills this process at the deadline, unless the parent itself was killed.
    signal.alarm(math.ceil(request["within_s"]) + 5)
    json.dump(handle_call(request["verb"], request["arguments"], request["settings"]), sys.stdout)


if __name__ == "__main__":
    reset_signals()
    main()
