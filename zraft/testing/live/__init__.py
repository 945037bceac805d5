"""Consistency tests against real processes under load and faults (`zraft check run`).

runner       runs one test: cluster, load, faults and verdict
workloads    the available workloads, with their final reads and checkers
drivers      starts, monitors and stops the load processes
load         the load process for single-key operations
thread_load  the same, with a thread for each client and one `zraft.Client` for all
store_load   the load process for transactions and watches
recipe_load  its clients for locks and queues
store        its access to the store, through zraft's client
etcd_store   the same through the etcd gateways
etcd_load    the load process for single-key operations through the gateways
etcd_client  a client of etcd's API that tells failures from unknown outcomes
etcd_connections  its two protocols: JSON and gRPC
schedule     when faults begin and end
plan         the same for `zraft run`, where a seed fixes their order
program      all faults of a `zraft run`, and what it keeps of them
pauses       the fault that pauses a process of its command
calls        the command's calls, as its directory keeps them
replay       the parameters of a `zraft run`, saved for `--replay`
directory    the directory that remains of a run
nemesis      process and link faults, and the registry of all fault kinds
hardware     faults of disks, power and clocks
operations   administrative operations as faults: membership, transfers, snapshots
target       the cluster under test, and the choice of victims
resources    detects descriptor and memory leaks
recorded     clients that record a history, for `zraft.checked`
"""
