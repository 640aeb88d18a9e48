# Three members on one host, at 127.0.0.1:8001 to 8003: docker compose up --build
name: balsa-kv

x-member: &member
  build: { context: ../.., dockerfile: examples/kv/Dockerfile }
  command:
    - --members=kv-1:9001,kv-2:9001,kv-3:9001
    - --raft-listen=0.0.0.0:9001
    - --http=0.0.0.0:8000
    - --insecure # Only for a trial. Otherwise, mount a secret and tokens.
  restart: unless-stopped
  stop_grace_period: 20s

services:
  kv-1:
    <<: *member
    environment: { BALSA_RAFT: "kv-1:9001", BALSA_ADVERTISE: "127.0.0.1:8001" }
    ports: ["127.0.0.1:8001:8000"]
    volumes: ["data-1:/data"]
  kv-2:
    <<: *member
    environment: { BALSA_RAFT: "kv-2:9001", BALSA_ADVERTISE: "127.0.0.1:8002" }
    ports: ["127.0.0.1:8002:8000"]
    volumes: ["data-2:/data"]
  kv-3:
    <<: *member
    environment: { BALSA_RAFT: "kv-3:9001", BALSA_ADVERTISE: "127.0.0.1:8003" }
    ports: ["127.0.0.1:8003:8000"]
    volumes: ["data-3:/data"]

volumes: { data-1: {}, data-2: {}, data-3: {} }
