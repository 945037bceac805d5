"""Answers to the exercises. Each wrong one is the first right one with one piece replaced."""

RIGHT = {
    "vote": (
        """
def grant_vote(voter, request):
    if request.term < voter.term or voter.voted_for not in (None, request.candidate):
        return False
    if request.last_log_term != voter.last_log_term:
        return request.last_log_term > voter.last_log_term
    return request.last_log_index >= voter.last_log_index
""",
        # It repeats a vote without looking at anything else, and changes its argument.
        """
def end(log):
    return log.last_log_term, log.last_log_index

def grant_vote(me, them):
    if me.voted_for is None and them.term == me.term and end(them) >= end(me):
        me.voted_for = them.candidate
    return me.voted_for == them.candidate
""",
        """
def grant_vote(voter, request):
    is_free = voter.voted_for is None or voter.voted_for == request.candidate
    is_newer = request.last_log_term > voter.last_log_term
    is_as_new = request.last_log_term == voter.last_log_term
    is_as_long = request.last_log_index >= voter.last_log_index
    return request.term >= voter.term and is_free and (is_newer or is_as_new and is_as_long)
""",
    ),
    "append": (
        """
def accept_append(follower, request):
    log, prev = follower.log, request.prev_log_index
    if request.term < follower.term or prev > len(log):
        return None
    if prev > 0 and log[prev - 1].term != request.prev_log_term:
        return None
    for entry in request.entries:
        if entry not in log:
            log[entry.index - 1 :] = [entry]
    return log
""",
        # By Log Matching, the last entry speaks for all.
        """
def accept_append(follower, request):
    known = {(0, 0)} | {(entry.index, entry.term) for entry in follower.log}
    if request.term == follower.term and (request.prev_log_index, request.prev_log_term) in known:
        if set(request.entries[-1:]) <= set(follower.log):
            return follower.log
        return follower.log[: request.prev_log_index] + request.entries
""",
        # The steps of the paper's Figure 2.
        """
def accept_append(follower, request):
    terms = dict(enumerate([0] + [one.term for one in follower.log]))
    if request.term < follower.term or terms.get(request.prev_log_index) != request.prev_log_term:
        return None
    log = follower.log
    for entry in request.entries:
        if entry.index <= len(log) and log[entry.index - 1].term != entry.term:
            del log[entry.index - 1 :]
        if entry.index > len(log):
            log.append(entry)
    return log
""",
    ),
    "commit": (
        """
def new_commit_index(leader):
    for entry in reversed(leader.log):
        copies = sum(match >= entry.index for match in leader.match_index)
        if copies > len(leader.match_index) / 2 and entry.term == leader.term:
            return entry.index
    return leader.commit_index
""",
        # Bolder than the core, and safe: what all nodes have is committed, whatever its term.
        """
def new_commit_index(leader):
    ranked = sorted(leader.match_index)
    index = ranked[(len(ranked) - 1) // 2]
    return index if index and leader.log[index - 1].term == leader.term else ranked[0]
""",
    ),
    "sync": (
        """
def may_reply(reply, memory, disk):
    same_vote = memory.voted_for == disk.voted_for
    return memory.term == disk.term and same_vote and memory.log == disk.log
""",
        # Bolder than the core, and safe: each reply waits only for what it promises.
        """
def may_reply(reply, memory, disk):
    if not reply.ok:
        return True
    if reply.kind == "vote":
        return (memory.term, memory.voted_for) == (disk.term, disk.voted_for)
    return memory.term == disk.term and memory.log[-1:] == disk.log[-1:]
""",
    ),
    "read": (
        """
def may_read(leader, read):
    heard = sum(acked >= read.round for acked in read.acked_rounds)
    knows = leader.commit_index > 0 and leader.log[leader.commit_index - 1].term == leader.term
    return heard > len(read.acked_rounds) / 2 and knows
""",
        # Bolder than the core, and safe: no entry of an earlier term is in doubt.
        """
from statistics import median_low

def may_read(leader, read):
    in_doubt = [entry for entry in leader.log[leader.commit_index :] if entry.term < leader.term]
    return not in_doubt and median_low(read.acked_rounds) >= read.round
""",
    ),
}

WRONG = [  # the exercise, the piece and its replacement, the verdict, words of the reason
    ("vote", "voter.voted_for not in (None, request.candidate)", "False", "unsafe", "count twice"),
    ("vote", "request.last_log_term != voter.last_log_term", "False", "unsafe", "without the"),
    (
        "vote",
        "request.candidate)",
        "request.candidate) and request.last_log_term <= voter.last_log_term",
        "unsafe",
        "count twice",
    ),
    ("vote", ">=", ">", "stuck", "n1 is not elected"),
    ("vote", "request.term < voter.term", "False", "stuck", "n3 is not elected"),
    ("append", "entry not in log", "True", "unsafe", "which is committed"),
    (
        "append",
        "entry not in log",
        "entry not in log or entry.term != request.term",
        "unsafe",
        "which is committed",
    ),
    (
        "append",
        "entry not in log",
        "request.entries[0] not in log or entry.index > len(log)",
        "unsafe",
        "their logs are the same",
    ),
    ("append", "prev > 0", "False", "unsafe", "was committed at that index"),
    ("append", "prev > 0", "prev > 0 and request.entries", "unsafe", "their logs are the same"),
    ("append", "!= request", "< request", "unsafe", "their logs are the same"),
    ("append", "log[prev - 1]", "log[-1]", "stuck", "does not get to apply"),
    ("append", "1 :]", "1 : entry.index]", "unsafe", "an earlier term behind"),
    ("append", "request.term <", "request.term <=", "stuck", "does not get to apply"),
    ("commit", " and entry.term == leader.term", "", "unsafe", "can still win an election"),
    ("commit", "copies >", "copies >=", "unsafe", "That is no majority"),
    (
        "commit",
        "in leader.match_index",
        "in [len(leader.log), *leader.match_index[1:]]",
        "unsafe",
        "no disk holds",
    ),
    ("commit", "/ 2", "- 1", "stuck", "does not commit it"),
    ("sync", "== disk.term", "<= disk.term + (reply.kind == 'append')", "unsafe", "its disk"),
    ("sync", " and same_vote", "", "unsafe", "forgotten its vote"),
    ("sync", "memory.log == disk.log", "len(memory.log) == len(disk.log)", "unsafe", "its disk"),
    ("sync", "memory.log == disk.log", "memory == disk", "stuck", "does not get to apply"),
    ("read", " and knows", "", "unsafe", "misses a confirmed write"),
    ("read", "leader.commit_index > 0 and ", "", "unsafe", "up to index 0"),
    ("read", "heard >", "heard >=", "unsafe", "no majority was heard"),
    ("read", "/ 2", "- 1", "stuck", "gets no answer"),
]
