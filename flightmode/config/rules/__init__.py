"""The rules of flightmode.toml that a setting's type can't express."""
