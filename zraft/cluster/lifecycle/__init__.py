"""Starting, stopping and listing clusters.

up            the `up` operation: start the nodes and wait for a leader
versions      refusing to run beside the nodes of a release that is too old
class_check   the process that tries the installed classes on one host
environments  differences between a command's environment and that of the nodes
aliases       telling a cluster from other names for it, and from copies of it
listing       the list of a user's clusters
"""
