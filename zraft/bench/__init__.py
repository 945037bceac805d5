"""Putting load on a running cluster, and measuring how long each request takes.

cluster_load  The load generator in this process, for measurements in which every request has to
              succeed.
generator     The load generator under `zraft bench` and the scripts that measure: one client,
              one loop.
generators    Several load generators, each in a process of its own, because one client fills
              one core.
latency       How long single operations took, and the resulting rate per second.
plot          Draw measurements: as bars in a terminal, and as line charts in an SVG file.
"""
