# Build in the root of the repository: docker build -f examples/kv/Dockerfile .
FROM node:26-bookworm-slim AS build
WORKDIR /src
COPY . .
RUN npx -y "deno@$(cat .dvmrc)" task build:bun

FROM debian:bookworm-slim
# The watchdog could not kill process 1.
RUN apt-get update && apt-get install -y tini && rm -rf /var/lib/apt/lists/*
COPY --from=build /src/dist/kv /usr/local/bin/kv
COPY --from=build /src/dist/kv.NOTICES.txt /usr/share/doc/kv/
RUN install -d -o nobody /data
USER nobody
ENTRYPOINT ["tini", "--", "kv", "serve", "--data=/data/member"]
