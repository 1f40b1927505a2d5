"""The logs of the services and of the application: `flightmode logs`."""
