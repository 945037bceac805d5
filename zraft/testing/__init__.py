"""Simulators, checkers and load generators. They are shipped so that users can test their code.

rafttest/       test harnesses for the Raft core alone
sim/            the deterministic simulator
explore/        the exhaustive search over the runs of the core (`zraft sim explore`)
planted_bugs/   deliberate bugs that the simulator and the explorer must detect
checker/        history checkers: linearizability, the store, locks and queues
live/           load and faults against real processes (`zraft check run`)
broken/         the planted bugs in real processes (`zraft check run --break`)
bench/          the load generator (`zraft bench`)
awkward_values  bytes that look like lost sectors, or like headers of the log
kv_workload     random transactions, shared by `sim` and `live`
log_lines       log lines for simulated nodes, from which the dashboard shows a run
rng             named, seeded random streams
"""
