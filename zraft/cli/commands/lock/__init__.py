"""`zraft lock` and `zraft elect`: running a command on one machine at a time.

child    The command of `zraft lock` and `zraft elect`: started as if zraft were not there.
elect    `zraft elect`: run a command on one machine, and on another one if that fails.
lock     `zraft lock`: run a command while no other machine does.
renewer  The process that renews a lock while `zraft lock` is suspended with its command
         (Ctrl-Z).
runner   How `zraft lock` and `zraft elect` run a command for as long as they may.
"""
