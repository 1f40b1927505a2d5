"""The duties of the web entry: probes, DNS records and the certificate."""
