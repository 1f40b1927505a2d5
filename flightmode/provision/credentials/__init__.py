"""The secrets and named files in the operator's directory, and who gets them."""
