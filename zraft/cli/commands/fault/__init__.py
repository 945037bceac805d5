"""`zraft fault`: break links, disks, clocks and calls, and crash nodes at chosen points.

Faults act inside the nodes, not in the kernel: no root, and nothing else on this machine is
touched. A fault is held by the supervisor, has an id, and stays until it is healed or its time is
up.

group    the command group, and the options and the report that its commands share
links    `fault partition`, `isolate`, `one-way`, `delay`, `drop` and the like
nodes    `fault disk-slow`, `disk-full`, `disk-error`, `disk-rot`, `track-writes` and `clock`
calls    `fault lose-reply`, `expire`, `compact-watch` and the like
active   `fault list` and `heal`
crashes  `fault crash-at` and `crash-points`
effects  what to expect of the cluster under a fault
"""
