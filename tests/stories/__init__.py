"""Runs three real servers through every story of a few shapes, and judges what clients saw.

stage       the servers, turn by turn; the loss of one; the clients and their verdict
shapes      what the operator does
search      lists the stories, plays them, and compares their verdicts with `pinned.txt`
shuffle     random stories, on three and five nodes, with lost and late messages
releases    stories of their own: a migration that converts rows, with and without a hold
__main__    `scripts/long stories`
"""
