"""The secret with which CI reaches the cluster: one line of text, in an environment variable.

It holds the nodes' addresses, the cluster's CA and a client certificate with its key.  The text is
compressed JSON in URL-safe base64, so that no shell and no YAML file gives any character a meaning.
zlib's checksum reveals a secret that was cut off.  No error quotes any part of it.
"""

import base64
import json
import os
import re
import ssl
import tempfile
import zlib
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from flightmode.errors import CiSecretInvalid
from flightmode.model.hosts.api_and_ssh_address import NodeContact
from flightmode.operations.clients.api import ClusterClient

SECRET_VARIABLE: Final = "FLIGHTMODE_DEPLOY_SECRET"
_PREFIX: Final = "fmci1_"
_ADDED_BY_PASTING: Final = re.compile(r"""\\[rn]|[\s\\"'`\u2018\u2019\u201c\u201d\u200b\ufeff]""")


@dataclass(frozen=True, slots=True)
class CiAccess:
    """The content of a secret for CI."""

    cluster: str
    name: str
    """The name that `flightmode ci add` was given."""
    contacts: Mapping[str, NodeContact]
    """The API address of each database node."""
    authority: str = field(repr=False)
    """The cluster's CA, in PEM."""
    key_pair: str = field(repr=False)
    """The client's certificate and its key, in PEM."""

    def open_client(self, only: str | None = None) -> ClusterClient:
        """Build the API client, for all nodes or only one.  Raises CiSecretInvalid."""
        return ClusterClient(self.contacts, self.build_tls_context(), only)

    def build_tls_context(self) -> ssl.SSLContext:
        """Build a TLS context that presents the certificate.  Raises CiSecretInvalid.

        It trusts only the API of a database node, because CI runs the front end's build command that the API names.
        """
        # Imported here: it is slow to load, and `flightmode status` doesn't need it without a secret.
        from flightmode.pki.verify_node_api import require_node_api

        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        # Python loads a key only from a file.  This one is private, and is deleted at once.
        with tempfile.NamedTemporaryFile("w") as key_file:
            key_file.write(self.key_pair)
            key_file.flush()
            try:
                context.load_verify_locations(cadata=self.authority)
                context.load_cert_chain(key_file.name)
            except ssl.SSLError, ValueError:
                raise CiSecretInvalid(f"the certificate in {SECRET_VARIABLE} can't be used") from None
        return require_node_api(context, self.contacts)


def render_ci_secret(access: CiAccess) -> str:
    """Return the secret as one line of text."""
    content = {
        "cluster": access.cluster,
        "name": access.name,
        "nodes": {node: [contact.host, contact.port] for node, contact in access.contacts.items()},
        "authority": access.authority,
        "key_pair": access.key_pair,
    }
    packed = zlib.compress(json.dumps(content).encode())
    return _PREFIX + base64.urlsafe_b64encode(packed).decode().rstrip("=")


def parse_ci_secret(pasted: str) -> CiAccess:
    """Parse a secret, with any quotes and line breaks that pasting has added.  Raises CiSecretInvalid."""
    text = _ADDED_BY_PASTING.sub("", pasted).removeprefix(f"{SECRET_VARIABLE}=")
    if not text:
        raise CiSecretInvalid(f"{SECRET_VARIABLE} is set, but empty: check that this job gets a secret of that name")
    if not text.startswith(_PREFIX):
        raise CiSecretInvalid(f"{SECRET_VARIABLE} does not begin with {_PREFIX}, as a secret of `flightmode ci` does")
    try:
        packed = base64.urlsafe_b64decode(text.removeprefix(_PREFIX) + "==")
        content = json.loads(zlib.decompress(packed))
        contacts = {node: NodeContact(host, port) for node, (host, port) in content["nodes"].items()}
        return CiAccess(content["cluster"], content["name"], contacts, content["authority"], content["key_pair"])
    except ValueError, LookupError, TypeError, AttributeError, zlib.error:
        raise CiSecretInvalid(f"{SECRET_VARIABLE} is cut off or damaged: it has {len(text)} characters") from None


def load_ci_access() -> CiAccess | None:
    """Read the secret from the environment.  None if the variable is not set.  Raises CiSecretInvalid."""
    pasted = os.environ.get(SECRET_VARIABLE)
    return None if pasted is None else parse_ci_secret(pasted)
