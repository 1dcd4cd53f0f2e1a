"""The agent of a host: registers its services, runs their checks, and answers local clients.

Reading order: `app` lists the subjects of the process, and each sets itself up (`parts`). `local`
lists those that keep this host registered, such as `registration`, `checks` and the lease in
`expiry`. `catalog` answers reads from the view; all other requests go to a server (`forwarding`).

A server process contains the same `local`, `mesh` and `api`.
"""
