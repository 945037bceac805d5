"""The layout of a cluster: its directories, network addresses, host names and CURVE keys.

paths      the state and run directories, and `cluster.toml`
holders    the processes on this machine, and what has become of their directories
copies     keeps the clients of a stopped copy away from its original
addresses  tcp addresses and endpoints, and `known.json`
hostnames  host names, and `names.json`, the cache of their IP addresses
resolver   DNS lookups with a timeout
keys       CURVE key pairs, their roles, and `host.key`
"""
