"""The checks of `zraft doctor`.

environment  the checks of `zraft doctor` for this machine
checkup      its check of a running cluster
"""
