"""The units and firewall rules of an entry, and the check of new settings on its host."""
