"""The workloads of a live test, and the processes that run them.

workloads         the available workloads, with their final reads and checkers
drivers           starts, monitors and stops the load processes
load              the load process for single-key operations
thread_load       the same, with a thread for each client and one `zraft.Client` for all
progress          more such threads, whose requests and lease must not stall
store_load        the load process for transactions and watches
recipe_load       its clients for locks and queues
store             its access to the store, through zraft's client
etcd_store        the same through the etcd gateways
etcd_load         the load process for single-key operations through the gateways
etcd_client       a client of etcd's API that tells failures from unknown outcomes
etcd_connections  its two protocols: JSON and gRPC
"""
