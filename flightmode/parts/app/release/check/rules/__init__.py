"""Judges what the probe has found.  Pure.

finding.py           `ReleaseFinding`, and when it counts as new
release_findings.py  which facts are faults
remedies.py          the lines that repair each fault
named_variables.py   the variables of [app.environment] that an application's error names
volume_findings.py   the volumes of an image
"""
