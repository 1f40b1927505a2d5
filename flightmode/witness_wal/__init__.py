"""The adapter to `flightmode-wal`, which copies the primary's WAL to the witness (`rust/wal`)."""
