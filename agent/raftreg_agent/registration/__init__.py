"""Registrations of this host: services and checks with their health, on disk and at the servers.

    API, files -> registrations -> state -> ledger -> registrar -> servers
                                         -> persistence -> store -> record_log -> disk

`state` holds the services, checks and health of this host. It is authoritative: the servers and the
disk follow it. `registrations` changes one service or check, with everything that depends on it.
`ledger` knows which rows the servers have acknowledged, and computes the differences to `state`,
in whole `groups`. `registrar` sends them until there are none. `persistence` decides what is
stored, and `store` writes it. `causes` keeps the reason of each change for the history.
`host` connects these parts.

`state`, `ledger`, `groups` and `checks.machine` are pure: no I/O, and time is an argument.
"""
