"""`zraft key`: add, list and revoke access keys.

verbs  the commands
etcd   credentials for the etcd API
"""
