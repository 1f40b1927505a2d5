"""The site's certificate."""
