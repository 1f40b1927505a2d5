"""The decisions of the migration's guard, as pure functions."""
