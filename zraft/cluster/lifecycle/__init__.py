"""Starting, restarting and listing clusters.

up            the `up` operation: start the nodes and wait for a leader
restarts      rolling and full restarts
versions      refusing to run beside the nodes of a release that is too old
lost_files    finding the nodes that could not start again
class_check   the process that tries the installed classes on one host
installed     what that process checks
kept_lines    the lines that a class must keep in a rollback
bytecode      deleting caches that hide an edit from Python
environments  moving a host's nodes into another Python environment
readiness     waiting for started nodes to apply their logs
catchup       waiting until started nodes have caught up with the leader
aliases       telling a cluster from other names for it, and from copies of it
listing       the list of a user's clusters
"""
