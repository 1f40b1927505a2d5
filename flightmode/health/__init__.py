"""The findings of `status`, and the checks of `preflight`.  Pure."""
