"""The application's machines."""
