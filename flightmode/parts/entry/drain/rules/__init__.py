"""Pure rules: whether a drain is allowed, and when it is complete."""
