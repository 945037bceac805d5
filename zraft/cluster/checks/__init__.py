"""Validation of requests and settings, before anything is started.

refusals        validation of requests before anything is started
settings        the differences between two sets of settings
idle_settings   the settings that were changed, but have no effect
import_probe    importing the user's classes in a child, before a start
import_watch    noticing what an import does that would not work in a node
variable_watch  noticing the variables that an import reads before it sets them
gateways        the rules for the etcd gateways' settings, and finding their processes
gateway_tls     loading the gateways' TLS files, and saying what is wrong with them
gateway_texts   the words by which a gateway's failure is recognized
"""
