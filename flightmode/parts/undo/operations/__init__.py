"""What commands do for `changes` and `undo`."""
