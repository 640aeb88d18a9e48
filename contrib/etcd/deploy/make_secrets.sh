#!/bin/sh
# Creates the files that the members need in secrets/member, and the key of
# their authority in secrets/ca.key. Keep this key offline. The arguments are
# the host names of the members and of the service.
set -eu
names=$(printf 'DNS:%s,' "$@")
umask 077
mkdir secrets secrets/member
cd secrets
for file in secret token admin-token; do
  openssl rand -hex 32 > "member/$file"
done

# The key identifiers tell two authorities of the same name apart while one
# replaces the other.
openssl ecparam -name prime256v1 -genkey -noout -out ca.key
printf '%s\n' basicConstraints=critical,CA:TRUE subjectKeyIdentifier=hash > ca.ext
openssl req -new -key ca.key -subj "/CN=kv authority" -out ca.csr
openssl x509 -req -in ca.csr -extfile ca.ext -sha256 -days 3650 \
  -signkey ca.key -out member/ca.pem

openssl ecparam -name prime256v1 -genkey -noout -out member/member.key
printf '%s\n' "subjectAltName=${names}DNS:localhost,IP:127.0.0.1" \
  authorityKeyIdentifier=keyid > member.ext
openssl req -new -key member/member.key -subj "/CN=kv" -out member.csr
openssl x509 -req -in member.csr -extfile member.ext -sha256 -days 365 \
  -CA member/ca.pem -CAkey ca.key -CAserial ca.srl -CAcreateserial \
  -out member/member.pem

# Containers read the files as another user. The folder `secrets` protects them.
chmod 755 member
chmod 644 member/*
