"""The agent's HTTPS API: shows what the node sees, and accepts people's requests.

Nothing here changes the cluster directly.  A request becomes a record in the store, and the node
that it concerns decides.  So 202 means "recorded", and the client asks for the outcome later.

This file imports nothing, so that a restarting agent makes its first decision before it loads its
API.
"""
