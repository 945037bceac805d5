"""Setting up hosts: bootstrap, joining, keys, and running under systemd or in containers.

keyring         adding, listing and revoking the keys of clients, operators and invitations
etcd_credentials  passwords and certificates for the etcd API, as rows of the key table
join            joining this machine to an existing cluster
join_listener   the temporary listener of a host that is joining
hosts_file      the hosts file: a static list of machines with pre-generated keys
bootstrap       creating a cluster exactly once from a hosts file
first_start     admitting the other hosts and the access keys of that file
forming         `host run`: joining or creating that cluster without a command
locate          finding members after all of them have changed address
renew           host codes, and renewing an outdated list of members with one
rekey           rotating this host's key
rekey_files     the files of an unfinished rotation
service         the systemd user unit
container       volume permissions and PID 1 signal handling in containers
release         the jobs of a release under Compose or Kubernetes
etcd_keys       adding such credentials
"""
