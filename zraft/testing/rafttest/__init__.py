"""The bare core under test: no server, no sockets, no files, no clock.

core_cluster    several cores with manual control of messages, timers and crashes
core_disk       the in-memory disk of such a core
timers          timers that run out one at a time while the clock stands still
safety          Raft's safety properties, checked across a cluster
views           an immutable view of one member's memory and disk
history         the explorer's checks that need the past: leaders, commits, reads
lemmas          the explorer's checks of the present
counts          the explorer's checks of whom a member takes for a quorum
sending         the explorer's checks of each message as it leaves
strict_cluster  a cluster of cores that runs the explorer's checks too
notation        a one-line text form of messages, Readys and states
interaction     the script language of the golden tests
playing         plays a user's script, and tells a violation from a mistake in it
watchdog        ends a call into the core that never returns
recorder        records a cluster of cores as log lines, for the dashboard
"""
