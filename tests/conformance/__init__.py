"""`scripts/long conformance`: unmodified programs that were written for etcd, on zraft or on etcd.

The checks are pytest tests. pytest does not collect files named `check_*` unless it is given their
paths, so `scripts/test` leaves them out. Everything listens on the loopback interface.

__main__           the command line, and the table of results
programs           finds the programs, or installs them below build/
processes          runs programs, and ends them with all their children
clusters           three nodes of zraft or of etcd, with the same faults
relay              forwards the traffic between etcd's members, so that one can be isolated
etcdctl            runs etcdctl
library_tests      runs the tests that ship with a client library
kubernetes         a control plane without nodes
patroni            two PostgreSQL servers under Patroni
conftest           the cluster that the checks of a file share
check_etcdctl      etcdctl under load and faults; its commands are in tests/etcd/test_etcdctl.py
check_libraries    the tests of etcd3gw and aetcd, under faults
check_patroni      switchover, failover, and a primary that survives faults
check_kubernetes   what Kubernetes needs from its storage
check_kubernetes_size   kube-apiserver restarts on a large store
check_kubernetes_move   from etcd to zraft and back
check_kubernetes_tenants   two kube-apiservers, each with the rights on its own keys
"""
