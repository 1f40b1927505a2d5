"""What `provision` judges before it changes a host."""
