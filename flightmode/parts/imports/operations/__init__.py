"""`flightmode import`.  `client` runs beside the operator, and the rest runs on the primary."""
