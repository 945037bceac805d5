"""The user's classes: checking them, and deploying them to a running cluster.

rolling_deploy  the `deploy` operation: hold, repair, restart, release
image_deploy    the same, before and after a platform restarts the nodes with a new image
host_checks     refusing hosts with different classes, or too few pods
holding         the hold, which both take
trial           trying a migration on a copy of the state
preflight       trying the installed classes on every host
installed       what that process checks
kept_lines      the lines that a class must keep in a rollback
bytecode        deleting caches that hide an edit from Python
import_probe    importing the user's classes in a child, before a start
import_watch    noticing what an import does that would not work in a node
variable_watch  noticing the variables that an import reads before it sets them
checks          starting the children that load the classes
"""
