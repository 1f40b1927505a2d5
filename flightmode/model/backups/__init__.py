"""What the storages and the witness hold, and what is restored from them."""
