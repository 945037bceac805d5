apiVersion: v2
name: zraft
description: A zraft cluster that forms by itself, with checked releases and verified backups
version: 0.16.0
appVersion: 0.16.0
kubeVersion: ">=1.25.0-0"  # for a range of ports in the network policy
