"""What runs beside the workers of the application: their leases, and a look at their units."""
