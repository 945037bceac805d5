"""Continuous backups: a full backup, and then the store's changes, in a folder or in S3.

follow        the rounds, and when to begin a chain
full_backup   begins a chain, in a thread
writer        adds records to a chain
retention     deletes old chains
changes       what a round reads from the cluster, and the doubts that end a chain
witnesses     whether the nodes vouch for a chain's past
fetch         turns a chain into an ordinary backup
assembly      adds up the files that `fetch` has chosen
rights        the level, the access keys and the users in a backup
chains        the names of chains and their files, and the listing of a destination
records       the format of a record
destinations  the calls that a destination has
folder        a destination in the file system
s3            a destination in a bucket; only this imports obstore
s3_errors     what an error of obstore means
background    blocking calls that can be given up

"Rule N" refers to the table in docs/internals/design.md.
"""
