"""Load generation and latency measurement for a running cluster.

generator     the load generator: one client in an open or a closed loop
generators    several generators, one per process
cluster_load  an in-process write load in which every request must succeed
failover      kills the leader, and times the next accepted write
latency       percentiles and rates
plot          bar charts for a terminal, and line charts as SVG
"""
