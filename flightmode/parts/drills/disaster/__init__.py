"""`flightmode drill disaster`: builds a copy of the cluster from its backups, on spare machines."""
