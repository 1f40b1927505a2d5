"""The certificates of the web entries."""

from flightmode.operations.credentials.hooks import CredentialHooks
from flightmode.parts.entry.haproxy.provision.files import issue_entry_certificates

HOOKS = CredentialHooks(issue_certificates=issue_entry_certificates)
