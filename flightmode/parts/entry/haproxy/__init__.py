"""What runs on an entry's machine: HAProxy, nginx, and the controller that configures HAProxy.

HAProxy needs neither the controller nor any node to serve.  So a failure of those never stops a request.

The way of a request
  1. HAProxy terminates TLS, limits each client's connections, and replaces the forwarding headers.
  2. It passes the request to this machine's application.  If that is down or drained, the request goes to another
     entry over mutual TLS.  Each request gets a new connection to the application, so that the application's short
     keep-alive timeout can't break one.  On the application's machine, the request passes the scheduler.
  3. A request that the application may have seen is retried only if it is a GET, HEAD or OPTIONS.  If no application is
     up, the customer gets the maintenance page.
  4. nginx has no port.  HAProxy sends it requests for static files, and bodies that are large or of unknown
     length, which it collects before the application gets them.

The controller's loop, every 5 seconds, and faster while a command waits.  A new drain then wakes it at once.
  1. It updates the *plan*, from which haproxy.cfg is rendered, with the files from `provision` and the nodes' orders.
     `haproxy -c` validates each new configuration.  If that fails, the previous one stays.
  2. It sets drains and maintenance mode by runtime commands.  New settings and certificates need a reload, during which
     the old worker finishes its requests.  So does a drain that withdraws this entry's address: the entry then closes
     each connection after one response and offers no HTTP/2, so that clients resolve the name again.
  3. It reads HAProxy's state back, and reports it to every node.  It confirms only the orders that it finds there.

The stored state
  /etc/flightmode/entry/      what `provision` has copied: the settings, the maintenance page and certificates
  /var/lib/flightmode-entry/  the last accepted plan with its files and haproxy.cfg, and the access log

After a crash
  The stored plan includes the orders, so a drain and the certificate survive a reboot without any node.  The plan is
  written before haproxy.cfg, which is rendered again if the two differ.

Reading order
  rules/config.py    renders haproxy.cfg, with sections from its neighbors.  rules/nginx_config.py renders nginx.conf.
  controller.py      the loop, which `daemon/entry.py` starts
  planner.py         updates the plan from provisioned_files.py, and keeps it in accepted_config.py
  master_socket.py   talks to HAProxy.  rules/stats.py interprets its statistics, and rules/answer_history.py keeps the
                     errors of each page, by which a deploy is judged.
  report_sender.py   talks to the nodes.  rules/orders.py decides which orders count.
  access_log.py      receives HAProxy's log datagrams, and writes them with access_log_files.py
  nginx_watch.py     notices a dead nginx
  scheduler_watch.py reads the scheduler's report.  rules/load_history.py adds what is usual, and rules/overload.py
                     judges it, for rules/overload_findings.py.
  request_hold.py    the program with which a deploy holds requests
  drill_fault_relay.py  passes a drill's fault on to the machine's fault runner
  provision/         the units, the firewall rules, and the files from the operator's directory

The overload protection is the program in rust/scheduler.  rules/scheduler_routes.py leads the requests through it.
"""
