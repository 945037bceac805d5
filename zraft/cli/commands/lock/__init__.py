"""`zraft lock` and `zraft elect`: run a command on one machine at a time.

lock    `zraft lock`, and the flags of both commands
elect   `zraft elect`
runner  supervision of the command: forwards signals, and stops it before the lock expires
"""
