"""Real hosts on one machine: Debian with systemd and sshd, each in its own network.

They are `systemd-nspawn` containers on overlays of a debootstrapped image.  Like a founder's VPS,
they start bare, are reached by ssh, and can lose power.
"""
