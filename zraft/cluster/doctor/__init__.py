"""The checks of `zraft doctor`.

environment  the checks of `zraft doctor` for this machine
checkup      its check of a running cluster
state_files  its search for damage in the files of durable machines
entries      Raft log entries and configurations
"""
