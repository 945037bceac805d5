"""One process a host that answers over HTTP: is it alive, is it ready, how is it doing, and a page.

It asks this host's nodes over their control sockets, like the command line, and reads their log
files. No node knows of it. Only the page has keys and values in it: see `zraft.web.tokens`.
"""
