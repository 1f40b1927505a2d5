"""The web page at /dashboard and /desk.

`routes.py` is all that an idle node loads.  The first request loads the rest, and Jinja.

`static/dygraph.min.js` is dygraphs 2.2.1 (https://dygraphs.com), unchanged from Debian's package
libjs-dygraphs 2.2.1-1.  Its licence is MIT: `static/dygraph-LICENSE.txt`.  A test has its hash.
"""
