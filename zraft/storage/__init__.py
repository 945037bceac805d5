"""The durable storage of one node: its write-ahead log, snapshots and data directory.

base            the `Storage` interface and its durability guarantees
directory       a member's data directory: identity, lock and incarnation
hard_links      giving a member files of its own after `cp -al`
promises        the longest lease promise that a member must keep after a restart
wal             the write-ahead log
mark            the end mark: how far the log has certainly got
settled         the verified digest: what the log computed when the node last ran
batch           the on-disk format of a batch, and how torn writes differ from corruption
sectors         sectors that look lost, or like a header, and how a batch escapes them
checksums       finding the one changed byte that explains a wrong checksum
segment         the on-disk format of a segment file and its records
replay          rebuilding the log from its segments
spans           where entries are in the segments, and reading them back
log_files       the log's file operations, which fail permanently after one error
snapshots/      snapshot files
etcd_snapshots/  snapshot files of etcd
watermarks      how far the other members have got, in a file that survives a power cut
restore_proofs  for whom a member has made tokens, and those that it holds
recovery        combining the newest snapshot with the log at startup
backups         backup files, and seeding a new member from one
state_directories  where durable machines keep their files
inspection      read-only inspection of a log
audit           read-only check of a whole directory, as a start would make it
survivors       comparing the logs of surviving members, for disaster recovery
tail            following a log while its node appends to it
files           errors of the file system, and helpers for reads and durable writes
scratch         temporary directories with one owner, and removing abandoned ones
private         creating directories that only this user can access
"""
