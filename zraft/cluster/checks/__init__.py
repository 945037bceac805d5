"""Validation of requests and settings, before anything is started.

refusals     validation of requests before anything is started
settings     the differences between two sets of settings
gateways     the rules for the etcd gateways' settings, and finding their processes
gateway_tls  loading the gateways' TLS files, and saying what is wrong with them
"""
