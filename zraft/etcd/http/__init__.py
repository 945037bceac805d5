"""An HTTP server that speaks HTTP/2 and HTTP/1.1 on one port. It knows nothing of etcd.

server         accepts connections, and chooses the version
connection     what both versions share: connections and exchanges
http2          HTTP/2, on `h2`
http1          HTTP/1.1, on `h11`
"""
