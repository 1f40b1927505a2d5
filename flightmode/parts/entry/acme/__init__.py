"""Orders certificates from an ACME authority."""
