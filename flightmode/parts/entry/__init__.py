"""The web entry: HAProxy, DNS records and certificates in front of the application."""
