"""Commands that renew certificates and passwords."""
