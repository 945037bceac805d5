"""Snapshots and backups. An operation takes a spec and a `Reporter`, and returns a typed result.

save            a backup of a running cluster
continuous/     a copy that follows the cluster, in a folder or in S3
restore         a new cluster from a source: the plan, and its execution
sources         reading and checking what a restore starts from
results         what saving, verifying and restoring return
snapshots       taking, listing and checking the snapshots of nodes
snapshot_files  the snapshots in one directory
reporter        the callbacks for progress and warnings
backups         writing a backup from a member's directory, and verifying one
fold            drops the store's history from a snapshot, and adds later changes
scrubbing       erases the remains of deleted rows in the store's SQLite databases
unused_bytes    finds them in an SQLite file
trial_process   tries the due migrations on a temporary backup
migrations      names the migration in a log entry, and leaves it out of a replay
etcd_backups    a snapshot of etcd as a backup
sqlite/         an ordinary SQLite file as a backup
scratch         the temporary backup that either of those becomes, and copies of tables
revisions       the revision at which a restored store begins
last_backup     each host's record of the last backup
recovery/       a new cluster from what is left of a lost one
"""
