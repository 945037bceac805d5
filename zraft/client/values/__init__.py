"""What a program passes to a client, and what it gets back.

arguments     validation of arguments
key_ranges    a prefix, a range or one key
results       result types of client calls
transactions  the transaction builder
watches       the resume position of a watch
fences        the lock that a proxy's commands depend on
job_options   the times, delays and retries of a queue's jobs
job_values    the values of those jobs
job_models    such values that are pydantic models
job_handlers  the handler and the options of `queue.work`
job_info      what a queue tells about its jobs
job_documents the same as JSON, for the command line and the dashboard
freshness     whether a piece of work has had an answer from a cluster
pickling      the error for a client or a proxy that is pickled
"""
