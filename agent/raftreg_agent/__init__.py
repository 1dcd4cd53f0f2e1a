"""The agent of a host: registers its services, runs their checks, and answers local clients.

    main, app        process, listeners, clients of the servers
    local            services and checks of this host; combines the next four
    registration/    changes, storage and synchronization with the servers
    checks/          probes and health
    docker_api       connections to Docker, for checks and `raftreg containers`
    lease            shows the servers that this host is alive
    problems         what is wrong on this host, from host_problems, host_rights and other parts
    coordinates      network distance to the servers
    view             copy of the catalog, for reads while no server answers
    discovery        catalog reads: from the view, or from a server
    proxy            all other requests go to a server
    mesh/, xds/      configuration of sidecars and of Envoy
    api/             handlers of `/v1/agent/*`

A server process contains the same `local`, `mesh`, `xds` and `api`.
"""
