# /etc/patroni/config.yml of the host pg-1 (10.0.0.21); on each other host change name and address.
# Patroni keeps its state and its leader lock in the registry, through the agent of its own host.

namespace: /app/ # its keys are below app/orders/, which a grant for "orders" covers
scope: orders
name: pg-1

consul:
  host: 127.0.0.1:8500
  # Registers orders.service.consul with the tags primary and replica, checked by the agent.
  register_service: true
  service_check_interval: 2s

restapi:
  listen: 10.0.0.21:8008
  connect_address: 10.0.0.21:8008

bootstrap:
  dcs:
    # Patroni asks for half of this as the session's TTL: a session lasts two TTLs without a renewal.
    ttl: 30
    loop_wait: 10
    retry_timeout: 10
    maximum_lag_on_failover: 1048576
    synchronous_mode: true # what was acknowledged is on two hosts
    postgresql:
      use_pg_rewind: true # a primary that was replaced comes back as replica
      parameters:
        max_connections: 100
        wal_keep_size: 256MB
  initdb:
    - encoding: UTF8
    - locale: C.UTF-8
    - data-checksums

postgresql:
  listen: 10.0.0.21:5432
  connect_address: 10.0.0.21:5432
  data_dir: /var/lib/postgresql/15/orders
  bin_dir: /usr/lib/postgresql/15/bin
  pgpass: /var/lib/postgresql/orders.pgpass
  authentication:
    superuser:
      username: postgres
      password: change-me-1
    replication:
      username: replicator
      password: change-me-2
    rewind:
      username: rewind
      password: change-me-3
  basebackup:
    - checkpoint: fast # a new replica need not wait for the primary's next one
  parameters:
    unix_socket_directories: /var/run/postgresql
  pg_hba:
    - local all all peer
    - host all all 10.0.0.0/24 scram-sha-256
    - host replication replicator 10.0.0.0/24 scram-sha-256
