"""The duties that store WAL, take backups and test them."""
