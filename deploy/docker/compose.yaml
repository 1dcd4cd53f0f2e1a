# Three servers and three agents on one host, to try raftreg with.
#   openssl rand -base64 32 > deploy/docker/encrypt.key
#   docker compose -p raftreg -f deploy/docker/compose.yaml up --build
# The ports below are open on this host's loopback alone: 8500 and 8600 are agent-1's.
# RAFTREG_ACL_OPEN: there is no access control, so each container of the network and each user of this
# host can read and change everything. For production, see deploy/README.md.

x-node: &node
  image: raftreg
  init: true
  restart: unless-stopped
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  stop_grace_period: 30s
  networks: [registry]
  ulimits:
    nofile: 65536

x-server: &server
  <<: *node
  secrets:
    - source: encrypt-key
      target: encrypt.key
  environment:
    RAFTREG_BOOTSTRAP_EXPECT: "3"
    RAFTREG_JOIN: server-1,server-2,server-3
    RAFTREG_ACL_OPEN: "true"
    RAFTREG_ENCRYPT_KEY_FILE: /run/secrets/encrypt.key

x-agent: &agent
  <<: *node
  depends_on: [server-1, server-2, server-3]
  environment:
    RAFTREG_JOIN: server-1,server-2,server-3
    RAFTREG_ACL_OPEN: "true"
    RAFTREG_CONFIG_DIR: /etc/raftreg/services

services:
  server-1:
    <<: *server
    build:
      context: ../..
      dockerfile: deploy/docker/Dockerfile
    hostname: server-1
    command: [server, --node, server-1]
    ports: ["127.0.0.1:8501:8500"]
    volumes: ["server-1:/var/lib/raftreg"]

  server-2:
    <<: *server
    hostname: server-2
    depends_on: [server-1] # it builds the image
    command: [server, --node, server-2]
    ports: ["127.0.0.1:8502:8500"]
    volumes: ["server-2:/var/lib/raftreg"]

  server-3:
    <<: *server
    hostname: server-3
    depends_on: [server-1]
    command: [server, --node, server-3]
    ports: ["127.0.0.1:8503:8500"]
    volumes: ["server-3:/var/lib/raftreg"]

  agent-1:
    <<: *agent
    hostname: agent-1
    command: [agent, --node, agent-1]
    ports: ["127.0.0.1:8500:8500", "127.0.0.1:8600:8600/tcp", "127.0.0.1:8600:8600/udp"]
    volumes: ["agent-1:/var/lib/raftreg", "./services:/etc/raftreg/services:ro"]

  agent-2:
    <<: *agent
    hostname: agent-2
    command: [agent, --node, agent-2]
    volumes: ["agent-2:/var/lib/raftreg", "./services:/etc/raftreg/services:ro"]

  agent-3:
    <<: *agent
    hostname: agent-3
    command: [agent, --node, agent-3]
    volumes: ["agent-3:/var/lib/raftreg", "./services:/etc/raftreg/services:ro"]

networks:
  registry: {}

volumes:
  server-1: {}
  server-2: {}
  server-3: {}
  agent-1: {}
  agent-2: {}
  agent-3: {}

secrets:
  encrypt-key:
    file: ./encrypt.key
