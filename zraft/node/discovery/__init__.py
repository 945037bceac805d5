"""How a node learns the members' addresses and keys, and who else may connect.

access        Who may talk to this node over tcp, and what they may do: see
              `transport.gate.Access`.
address_book  Who the members are: their names, their endpoints, and lanes that follow the log.
gossip        Members that move, and members that slept: they tell each other where they are,
              and who there is.
known_file    `known.json`: what this node knows of the members and of other keys, for all of
              its host.
member_table  Where the members listen and which keys they prove, as far as this node knows. No
              sockets here.
"""
