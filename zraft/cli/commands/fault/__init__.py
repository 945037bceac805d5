"""`zraft fault`: break links, disks and clocks, and crash nodes at chosen points.

Faults act inside the nodes, not in the kernel: no root, and nothing else on this machine is
touched. A fault is held by the supervisor, has an id, and stays until it is healed or its time is
up.

group    the command group, and the options and the report that its commands share
links    `fault partition`, `isolate`, `one-way`, `delay`, `drop` and the like
nodes    `fault disk-slow`, `disk-full`, `disk-error`, `disk-rot`, `track-writes` and `clock`
active   `fault list` and `heal`
crashes  `fault crash-at` and `crash-points`
"""
