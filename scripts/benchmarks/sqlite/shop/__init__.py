"""A bookshop, written as most are: with the frameworks' defaults, and a query for each relation.

settings    Django's settings, except the database
models      the tables, and their first rows
admin       Django's admin
urls        the pages
mapped      the same tables in SQLAlchemy
"""
