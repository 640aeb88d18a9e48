# Contains the server, `balsa`, the C library and their licences. Build it in the
# root of the repository:
# docker build -f contrib/etcd/deploy/Dockerfile -t balsa-etcd .
FROM node:26.15.1-bookworm-slim AS build
WORKDIR /src
COPY . .
RUN npx -y "deno@$(cat .dvmrc)" task --cwd contrib/etcd build \
  && npx -y "deno@$(cat .dvmrc)" task --cwd contrib/etcd build:balsa
RUN mkdir -p /image/usr/bin /image/usr/share/doc/balsa /volume \
  && cp dist/balsa-etcd dist/balsa /image/usr/bin/ \
  && cp dist/*.NOTICES.txt /image/usr/share/doc/balsa/ \
  && libraries=$(ldd dist/balsa-etcd | grep -o '/[^ ]*') \
  && cp --parents $libraries /image \
  && packages=$(dpkg -S $(printf '*/%s ' $(basename -a $libraries)) | grep -v ^diversion | cut -d: -f1 | sort -u) \
  && cp --parents $(printf '/usr/share/doc/%s/copyright ' $packages) /image \
  && cp --parents -r /usr/share/common-licenses /image

FROM scratch
COPY --from=build /image /
# A new volume at /data gets the owner of this folder.
COPY --from=build --chown=65532:65532 /volume /data
USER 65532:65532
EXPOSE 2379 8000 9001
ENTRYPOINT ["/usr/bin/balsa-etcd"]
