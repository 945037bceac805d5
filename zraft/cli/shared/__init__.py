"""What the commands of several nouns use. No module here defines a command.

connect     opening a client, request ids of writes, and diagnosis of failures
status      getting and printing the status of a cluster
values      parsing and printing of keys, values and lease ids
users       requests about users and roles, and printing of rights
before      the option `--before`
language    the option `--lang`, and line breaks for English and Chinese
etcd_flags  the `--etcd…` flags of `cluster up` and `backup restore`
hosts       the steps of `cluster up` that bootstrap from a hosts file
tables      tables that fit a narrow terminal
"""
