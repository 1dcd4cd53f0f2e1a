# `web` calls http://api/ through the mesh. A service, its sidecar and its agent share one network, as on a host.

x-raftreg: &raftreg
  image: ${IMAGE:-raftreg}
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-agent: &agent
  <<: *raftreg
  command: [agent, --join, server, --client, 127.0.0.1]
  depends_on: [server]

services:
  server:
    <<: *raftreg
    command: [dev] # implies acl.open: each container of the network can read and change everything

  web-agent:
    <<: *agent
    extra_hosts: ["api:127.1.0.1", "api.service.consul:127.1.0.1"]
    sysctls: {net.ipv4.ip_unprivileged_port_start: 0}
  web-sidecar:
    <<: *raftreg
    network_mode: service:web-agent
    command: [proxy, --service, web, --upstream, "api:127.1.0.1:80"]
    healthcheck:
      test: [CMD, python, -c, "import urllib.request as r; r.urlopen('http://127.0.0.1:19000/started')"]
      interval: 5s
      start_period: 1m
  web:
    image: busybox:stable
    network_mode: service:web-agent
    command: [sh, -c, "trap exit TERM; sleep inf & wait"]
    depends_on:
      web-sidecar: {condition: service_healthy}

  api-agent: *agent
  api-sidecar:
    <<: *raftreg
    network_mode: service:api-agent
    command: [proxy, --service, api, --local-port, "8080"]
  api:
    image: python:3.14-slim
    network_mode: service:api-agent
    command: [python, /greeter.py]
    environment: {NAME: api}
    volumes: ["../pod/greeter.py:/greeter.py:ro"]
