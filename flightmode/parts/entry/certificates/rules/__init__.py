"""Pure rules: when a certificate is ordered, and the findings about certificates."""
