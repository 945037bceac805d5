"""Processes and signals as Linux shows them. The node, the supervisor and the CLI all use this.

interrupts  Signals that end the program: not while ZeroMQ starts, and not before the cleanup.
procfs      Processes and mounts as the kernel shows them: /proc, and pidfds.
signals     Signals as bytes in a pipe, which the loop polls like any socket.
"""
