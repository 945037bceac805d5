"""Running a user's command as a child, for `zraft lock`, `zraft elect` and `zraft run`.

locked   supervision of a command under a lock: forwards signals, and stops it in time
child    the process of a user's command, and its descendants
renewer  the helper process that renews the lock while zraft is suspended (Ctrl-Z)
"""
