# Contains one executable and the C library. Build it in the root of the
# repository: docker build -f contrib/etcd/deploy/Dockerfile -t balsa-kv .
FROM node:20.20.2-bookworm-slim AS build
WORKDIR /src
COPY deno.json deno.lock mod.ts ./
COPY src src
COPY storage storage
COPY transports transports
COPY examples examples
RUN npx -y deno@2.9.6 task build:bun
RUN mkdir -p /image/usr/bin /volume \
  && cp dist/kv /image/usr/bin/ \
  && cp --parents $(ldd dist/kv | grep -o '/[^ ]*') /image

FROM scratch
COPY --from=build /image /
# A new volume at /data gets the owner of this folder.
COPY --from=build --chown=65532:65532 /volume /data
USER 65532:65532
EXPOSE 8000 9001
ENTRYPOINT ["/usr/bin/kv"]
