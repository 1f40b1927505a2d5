"""Pure rules: the findings about the entries, and their lines in `preflight`."""
