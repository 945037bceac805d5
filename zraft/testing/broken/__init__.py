"""Wrong Raft on real processes, and schedules that expose it (`zraft check run --break`).

runner     runs one schedule on a cluster of its own, and checks the history
schedules  the bugs, what each one means, and the schedule that exposes it
stage      the steps that schedules are made of: elections, faults and recorded operations
"""
