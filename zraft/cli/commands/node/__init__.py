"""`zraft node`: single nodes.

inspect     `node inspect`: what a node has on disk, whether it runs or not. It only reads.
leadership  `zraft node transfer-leadership | step-down | campaign`: change the leader on
            request.
lifecycle   `zraft node`: kill, stop, start and pause the processes of nodes, and measure what
            it costs.
membership  `zraft node add | remove | replace | promote | demote`: change which nodes are
            members.
"""
