"""The web page that shows the cluster."""
