"""What `provision` gives each machine of the application."""
