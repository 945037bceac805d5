"""`zraft node`: commands for single nodes.

lifecycle    `node list`, `kill`, `stop`, `pause`, `start`, `restart` and `resume`
membership   `node add`, `remove`, `replace`, `promote` and `demote`
leadership   `node transfer-leadership`, `step-down` and `campaign`
inspect      `node inspect`: a node's files on disk, read-only
"""
