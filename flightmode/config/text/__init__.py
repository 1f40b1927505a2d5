"""The text of flightmode.toml: its lines, its sample, and the edits of commands."""
