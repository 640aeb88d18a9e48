# Three members on one host, to try the image. For real use, run each member
# on a host of its own.
name: balsa-etcd

x-member: &member
  image: balsa-etcd
  build:
    context: ../../..
    dockerfile: contrib/etcd/deploy/Dockerfile
  command:
    - serve
    - --members=kv-1:9001,kv-2:9001,kv-3:9001
    - --raft-listen=0.0.0.0:9001
    - --etcd=0.0.0.0:2379
    - --http=0.0.0.0:8000
    - --data=/data/member
    # At most a third and a tenth of `mem_limit`. Change all three together.
    - --history-bytes=100000000
    - --secret-file=/secrets/secret
    - --tls-cert=/secrets/member.pem
    - --tls-key=/secrets/member.key
    - --tls-ca=/secrets/ca.pem
    - --member-names=kv-1,kv-2,kv-3
    - --http-tls-cert=/secrets/member.pem
    - --http-tls-key=/secrets/member.key
    - --token-file=/secrets/token
    - --admin-token-file=/secrets/admin-token
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  init: true
  restart: unless-stopped
  mem_limit: 1g
  # --drain + --timeout + 15 s
  stop_grace_period: 21s

services:
  kv-1:
    <<: *member
    environment: { BALSA_RAFT: "kv-1:9001", BALSA_ADVERTISE: "kv-1:8000" }
    ports: ["127.0.0.1:8101:2379", "127.0.0.1:8001:8000"]
    volumes: ["data-1:/data", "./secrets/member:/secrets:ro"]
  kv-2:
    <<: *member
    environment: { BALSA_RAFT: "kv-2:9001", BALSA_ADVERTISE: "kv-2:8000" }
    ports: ["127.0.0.1:8102:2379", "127.0.0.1:8002:8000"]
    volumes: ["data-2:/data", "./secrets/member:/secrets:ro"]
  kv-3:
    <<: *member
    environment: { BALSA_RAFT: "kv-3:9001", BALSA_ADVERTISE: "kv-3:8000" }
    ports: ["127.0.0.1:8103:2379", "127.0.0.1:8003:8000"]
    volumes: ["data-3:/data", "./secrets/member:/secrets:ro"]

volumes:
  data-1:
  data-2:
  data-3:
