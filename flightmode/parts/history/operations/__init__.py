"""What commands do for the record."""
