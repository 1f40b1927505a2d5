"""What `provision` installs for HAProxy and nginx: units, firewall rules and files, and a check of new settings."""
