"""Reverses one commit, row by row. docs/internals/design.md has the design.

One connection has three schemas: `main` is the database in the cluster, and `before` and `after`
are local copies from both sides of the commit.

reversal        makes the copies, and runs the transaction
tables          what the commit did to one table, and the reverse of that
virtual_tables  full-text indexes and R-trees
foreign_keys    finds the rows that the reverse leaves without a parent
reused_ids      refuses to take a new row for a deleted one
statistics      keeps those of ANALYZE from making a query quadratic
"""
