"""Cluster operations: the library behind the CLI, the test fixtures and `zraft.start`.

doctor/            the checks of `zraft doctor`
backup/            snapshots; saving, verifying and restoring backups
logs/              reading, merging and filtering event logs
provision/         setting up clusters on several hosts: bootstrap, join, keys, services
control            `Cluster`: starting, controlling and observing a cluster
code/              checking and deploying the user's classes
lifecycle/         starting, stopping and listing clusters
restart/           restarting nodes, and waiting until they serve again
faults/            injecting and healing faults
members/           changes of membership and of leadership
connect/           reaching a cluster and its hosts, and reading its state
health/            what the statuses of the nodes add up to
settings_resolver  the settings of a start, from what is given and what is recorded
checks/            validation of requests and settings
"""
