"""The secret with which CI deploys."""
