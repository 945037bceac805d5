"""`zraft lock` and `zraft elect`: run a command on one machine at a time.

lock    `zraft lock`, and the flags of both commands
elect   `zraft elect`
runner  their client, and their messages
"""
