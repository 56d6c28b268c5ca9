# Three nodes on one host, with the configuration in ../three-hosts/. README.md explains how to start them.

name: claviger

x-node: &node
  image: claviger
  build: { context: ../.., dockerfile: deploy/docker/Dockerfile }
  restart: unless-stopped
  # Time for the node to finish its requests, transfer the leadership and wipe its keys.
  stop_grace_period: 45s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  # No core dumps, and no swap: a key in memory must not reach a disk. The node locks all of its memory if the limit allows that.
  ulimits: { core: 0, nofile: 65536, memlock: -1 }
  mem_limit: 2g
  memswap_limit: 2g
  environment:
    # For `claviger` in the container: the health check, and `docker compose exec node-1 claviger operator status`.
    CLAVIGER_ADDR: 127.0.0.1:7001
    CLAVIGER_CA: /etc/claviger/tls/callers-ca.pem
    CLAVIGER_CERT: /etc/claviger/tls/server.pem
    CLAVIGER_KEY_FILE: /etc/claviger/tls/server.key
  # Healthy means that this node can answer. Nothing restarts an unhealthy node, and it keeps its name and its ports.
  healthcheck:
    test: [CMD, /usr/bin/claviger, operator, status, --ready, --deadline-ms, "1500"]
    interval: 2s
    timeout: 4s
    retries: 2
    start_period: 2m

services:
  node-1:
    <<: *node
    env_file: ../three-hosts/node-1.env
    ports: ["127.0.0.1:7011:7001"]
    networks: { nodes: { aliases: [claviger-1.example.org] } }
    volumes:
      - node-1:/var/lib/claviger
      - ../three-hosts/clavigerd.toml:/etc/claviger/clavigerd.toml:ro
      - ./tls/node-1:/etc/claviger/tls:ro
  node-2:
    <<: *node
    env_file: ../three-hosts/node-2.env
    ports: ["127.0.0.1:7021:7001"]
    networks: { nodes: { aliases: [claviger-2.example.org] } }
    volumes:
      - node-2:/var/lib/claviger
      - ../three-hosts/clavigerd.toml:/etc/claviger/clavigerd.toml:ro
      - ./tls/node-2:/etc/claviger/tls:ro
  node-3:
    <<: *node
    env_file: ../three-hosts/node-3.env
    ports: ["127.0.0.1:7031:7001"]
    networks: { nodes: { aliases: [claviger-3.example.org] } }
    volumes:
      - node-3:/var/lib/claviger
      - ../three-hosts/clavigerd.toml:/etc/claviger/clavigerd.toml:ro
      - ./tls/node-3:/etc/claviger/tls:ro

networks:
  nodes:

# If a node loses its volume, replace it with a node that has a new number: see ../runbooks/lost-node.md.
volumes:
  node-1:
  node-2:
  node-3:
