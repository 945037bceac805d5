"""Running a user's command as a lock's holder, for `zraft lock` and `zraft elect`.

locked   supervision of a command under a lock: forwards signals, and stops it in time
renewer  the helper process that renews the lock while zraft is suspended (Ctrl-Z)
"""
