"""`flightmode incident --bundle`: the logs of an incident, without secrets, in one archive."""
