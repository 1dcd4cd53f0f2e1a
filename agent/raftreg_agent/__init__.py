"""The agent of a host: registers its services, runs their checks, and answers local clients.

Reading order: `app` puts the process together. `local` has the services and checks of this host,
and combines `registration`, `checks` and the lease in `expiry`. `catalog` answers reads from the
view; all other requests go to a server (`raftreg.remote`).

A server process contains the same `local`, `mesh` and `api`.
"""
