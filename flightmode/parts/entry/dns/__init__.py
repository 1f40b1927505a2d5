"""Reads and changes DNS records, at a provider and on the authoritative servers."""
