"""A real cluster on the hosts of a lab."""
