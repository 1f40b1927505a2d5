"""From bare Debian hosts to what flightmode.toml says: desired state and facts -> plan -> apply."""
