"""What `zraft doctor`, `node inspect` and `snapshot show` find out. Nothing here changes data.

reports       the results of `zraft doctor`, for this machine and for a lost cluster
environment   the checks of this machine, and of the files of its clusters
checkup       the check of a running cluster
node_disk     `node inspect`: what one node has on disk
entries       descriptions of log entries and configurations
"""
