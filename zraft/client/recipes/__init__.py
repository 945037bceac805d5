"""What the recipes of both clients share: locks, elections, work queues and schedules.

keepalive   lease renewal and loss detection
wait_queue  the key layout of the recipes
turnstile   threads that share one lock object
job_keys    the key layout of a work queue
job_order   which job a worker tries next
job_candidates  the jobs that a busy worker claims next
stop_signals  SIGTERM and Ctrl-C during `queue.work`
due_index   finds the overdue job with the highest priority
job_errors  the stored error of a job
deferrals   hiding a job until a deploy has ended
periods     when the periods of a schedule begin
schedule_records  the stored state of a schedule, and which period is due
periodic    the schedule of a periodic job
job_log     what the jobs of elections report
"""
