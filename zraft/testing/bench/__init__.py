"""Load generation and latency measurement for a running cluster.

generator     the load generator: one client in an open or a closed loop
generators    several generators, one per process
failover      kills the leader, and times the next accepted write
plot          bar charts for a terminal, and line charts as SVG
"""
