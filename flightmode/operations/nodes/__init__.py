"""Commands that add, replace and remove machines."""
