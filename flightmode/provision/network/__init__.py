"""A host's addresses, ports and other firewalls."""
