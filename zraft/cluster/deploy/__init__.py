"""Changing the user's code in a running cluster.

rolling_deploy  the `deploy` operation: hold, repair, restart, release
image_deploy    the same, before and after a platform restarts the nodes with a new image
host_checks     refusing hosts with different classes, or too few pods
holding         the hold, which both take
trial           trying a migration on a copy of the state
preflight       trying the installed classes on every host
"""
