"""Setting up hosts: bootstrap, joining, keys, ports, and running under systemd or in a container.

bootstrap      Hosts from a hosts file: one gives birth, the others are let in, and nobody does
               it twice.
container      What differs in a container: volumes that the platform prepares, and signals to
               PID 1.
credentials    Texts that carry a secret key: a code for one more host, a file for a laptop.
hosts_file     A hosts file: machines that are known in advance, with keys that were made in
               advance.
join           `join`: a machine becomes a host of a cluster that runs elsewhere.
join_listener  The first port of a new host while it joins: it answers whoever calls, and calls
               others.
keyring        Keys of clients, operators and invitations: who has one, who gets one, who loses
               it.
locate         Finding members that have new addresses, when none of them knows where another
               one is.
pasted         Text that zraft printed and a person brings back, through a terminal, a mail or a
               chat.
ports          Which address and which ports of this machine a cluster over tcp gets.
rekey          A new key for this host: `host rekey`.
service        The systemd unit that keeps this host's nodes running, also after a reboot.
"""
