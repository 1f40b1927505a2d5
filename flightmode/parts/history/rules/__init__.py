"""What happened: incidents, their timelines and availability, from the records of the nodes.

`merge` puts the records on one clock.  `incidents` finds the stretches of trouble in the result,
and `severity`, `triggers`, `timeline`, `impact`, `phases` and `report` describe one of them.  All
of it is pure.
"""
