"""Starting, stopping and listing clusters.

up            the `up` operation: start the nodes and wait for a leader
class_check   the process that tries the installed classes on one host
environments  how a command's Python, variables and zraft differ from those of the nodes
aliases       telling a cluster from other names for it, and from copies of it
listing       the list of a user's clusters
"""
