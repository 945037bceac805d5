"""Faults that strike the calls of a program, and the record of those calls.

Each gateway and each node has one `Interceptor`. Calls pass it only while it has work to do.

kinds             the kinds of faults: their texts and limits
armed             the faults in force, as a process reads them from the supervisor's file
counters          counters that the processes of a host share
plan              which calls a seed chooses
injections        the single strikes of a run, which another run can repeat
call              a call, whichever API it came by
fault             which calls a fault counts, and when it is due
host              what the faults need from a gateway or a node
interceptor       what each fault does to a call
leases            ends a lease where that is most likely to show a bug
store             the requests that the faults themselves send
records           the record of each call, and its files
"""
