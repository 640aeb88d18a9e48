#!/bin/sh
# Creates the files that the members need in secrets/member, and the key of
# their authority in secrets/ca.key. Keep this key offline. The arguments are
# the host names of the members and of the service.
set -eu
names=$(printf 'DNS:%s,' "$@")
key="-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes"
mkdir -m 700 secrets
mkdir secrets/member
cd secrets/member
for file in secret token admin-token; do
  openssl rand -hex 32 > "$file"
done
openssl req -x509 $key -subj "/CN=kv authority" -days 3650 \
  -keyout ../ca.key -out ca.pem
openssl req -new $key -subj "/CN=kv" \
  -addext "subjectAltName=${names}DNS:localhost,IP:127.0.0.1" \
  -keyout member.key -out ../member.csr
openssl x509 -req -in ../member.csr -copy_extensions copy -days 365 \
  -CA ca.pem -CAkey ../ca.key -CAserial ../ca.srl -CAcreateserial \
  -out member.pem
# Containers read the files as another user. The folder `secrets` protects them.
chmod 755 .
chmod 644 ./*
