# syntax=docker/dockerfile:1
# The node, the command line, the backup program and the Kubernetes plugin. Build the image from the top of the repository:
#   docker build -f deploy/docker/Dockerfile --build-arg CLAVIGER_COMMIT="$(git rev-parse --short=12 HEAD)" -t claviger .

FROM rust:1.100-slim-bookworm AS build
WORKDIR /src
# The project's one list of packages says what the build needs.
COPY .ci/setup .ci/setup
RUN .ci/setup build && rm -rf /var/lib/apt/lists/*
COPY . .
# For `--version`: .git is not copied.
ARG CLAVIGER_COMMIT
# Copy the programs in the same step, because later steps cannot see the caches.
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/src/target \
    cargo build --locked --release -p clavigerd -p claviger-cli -p claviger-backup -p claviger-kms-plugin \
    && install -D -t /out target/release/clavigerd target/release/claviger target/release/claviger-backup target/release/claviger-kms-plugin

FROM debian:bookworm-slim
# A new volume inherits this directory's owner.
RUN install -d -o 10001 -g 10001 -m 0700 /var/lib/claviger
# claviger-backup verifies cloud storage endpoints with these CAs.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build /out/clavigerd /out/claviger /out/claviger-backup /out/claviger-kms-plugin /usr/bin/
USER 10001:10001
# For callers, and for other nodes. Metrics stay on loopback.
EXPOSE 7001 7002
VOLUME /var/lib/claviger
ENTRYPOINT ["/usr/bin/clavigerd"]
CMD ["run", "--config", "/etc/claviger/clavigerd.toml"]
