"""Pure rules: the findings about the entries, the site's readiness, and the lines in `preflight`."""
