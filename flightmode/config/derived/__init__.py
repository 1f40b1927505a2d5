"""Values that follow from the settings."""
