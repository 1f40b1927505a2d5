"""What customers got, as the proxies and the web entries report it."""
