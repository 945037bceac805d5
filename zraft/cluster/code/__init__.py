"""The user's classes: checking them, and deploying them to a running cluster.

rolling_deploy  the `deploy` operation: hold, repair, restart, release
image_deploy    the same, before and after a platform restarts the nodes with a new image
holding         the hold, which both take
trial           trying a migration on a copy of the state
preflight       the checks of all hosts before a restart or a deploy
installed       comparing the installed classes with those in the log
edits           refusing a restart with code that needs a deploy
import_watch    noticing what an import does that would not work in a node
file_watch      noticing the files that an import looks for in the working directory
cached_calls    finding the cached functions that methods call, so that those are watched too
checks          starting the children that load the classes
child           running a job that imports the classes in a child process
"""
