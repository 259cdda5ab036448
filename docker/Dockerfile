# Scatter's images. `make images` builds and checks all of them. To build a single image:
#
#   docker build -f docker/Dockerfile --target node -t scatter-node .
#
# Targets: node, gateway, admin, ctl and setup. Only compose.yaml needs setup.

# Build image: Debian with Rust and a C++ compiler. Its C library must not be newer than that of the images below.
ARG RUST_IMAGE=docker.io/library/rust:1.100-bookworm
# Base image of the programs: C and C++ libraries, no shell.
ARG RUNTIME_IMAGE=gcr.io/distroless/cc-debian13:nonroot
# Base image of scatter-setup, which needs a shell.
ARG SHELL_IMAGE=debian:12-slim
# `compile` builds from source. `prebuilt` uses the programs that scripts/dist.sh put into dist/.
ARG BINARIES=compile
# The version and commit in the labels. Compiled programs also report this commit, because the context has no .git.
ARG VERSION=unknown
ARG REVISION=unknown

FROM ${RUST_IMAGE} AS compile
# Generating the RocksDB bindings needs libclang, and generating the notices needs Python. Any version works.
# hadolint ignore=DL3008
RUN apt-get update \
    && apt-get install --yes --no-install-recommends libclang-dev python3 \
    && rm -rf /var/lib/apt/lists/*
WORKDIR /scatter
COPY Cargo.toml Cargo.lock ./
COPY .cargo .cargo
COPY scripts scripts
COPY crates crates
COPY examples examples
COPY javascript/src javascript/src
ARG REVISION
RUN SCATTER_COMMIT="${REVISION}" scripts/dist.sh

FROM scratch AS prebuilt
COPY dist /scatter/dist

FROM ${BINARIES} AS binaries

FROM ${RUNTIME_IMAGE} AS runtime
ARG VERSION
ARG REVISION
LABEL org.opencontainers.image.version="${VERSION}" \
      org.opencontainers.image.revision="${REVISION}" \
      org.opencontainers.image.licenses="Apache-2.0"
COPY LICENSE /usr/share/doc/scatter/copyright
COPY --from=binaries /scatter/dist/THIRD-PARTY-NOTICES.txt /usr/share/doc/scatter/
# The user is numeric so that Kubernetes can verify that it is not root.
USER 65532:65532

FROM ${SHELL_IMAGE} AS setup
ARG VERSION
ARG REVISION
LABEL org.opencontainers.image.title="scatter-setup" \
      org.opencontainers.image.version="${VERSION}" \
      org.opencontainers.image.revision="${REVISION}" \
      org.opencontainers.image.description="Generates certificates and tokens for Scatter's Compose cluster"
COPY --from=binaries /scatter/dist/scatterctl /usr/local/bin/
# Backups to S3 need the public root certificates.
COPY --from=runtime /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY LICENSE /usr/share/doc/scatter/copyright
COPY --from=binaries /scatter/dist/THIRD-PARTY-NOTICES.txt /usr/share/doc/scatter/
COPY docker/setup.sh /usr/local/bin/scatter-setup
USER 65532:65532
ENTRYPOINT ["scatter-setup"]

# Settings are environment variables so that the health check sees the program's actual listen address. The check tests
# liveness rather than readiness: some engines restart unhealthy containers, and a restart cannot restore a lost quorum.
FROM runtime AS node
LABEL org.opencontainers.image.title="scatter-node" \
      org.opencontainers.image.description="Stores a part of Scatter's ring and serves the REST data API"
COPY --from=binaries /scatter/dist/scatter-node /usr/local/bin/
COPY --from=binaries --chown=65532:65532 /scatter/dist/data /var/lib/scatter
ENV SCATTER_NODE__DATA_DIR=/var/lib/scatter \
    SCATTER_PEER__LISTEN=0.0.0.0:7000 \
    SCATTER_HTTP__LISTEN=0.0.0.0:7100
VOLUME /var/lib/scatter
EXPOSE 7000/tcp 7100/tcp
HEALTHCHECK --interval=10s --timeout=6s CMD ["scatter-node", "--check", "live"]
ENTRYPOINT ["scatter-node"]

FROM runtime AS gateway
LABEL org.opencontainers.image.title="scatter-gateway" \
      org.opencontainers.image.description="Serves Scatter's REST data API and routes requests to the nodes"
COPY --from=binaries /scatter/dist/scatter-gateway /usr/local/bin/
ENV SCATTER_HTTP__LISTEN=0.0.0.0:8080
EXPOSE 8080/tcp
HEALTHCHECK --interval=10s --timeout=6s CMD ["scatter-gateway", "--check", "live"]
ENTRYPOINT ["scatter-gateway"]

FROM runtime AS admin
LABEL org.opencontainers.image.title="scatter-admin" \
      org.opencontainers.image.description="Serves Scatter's admin page and admin API"
COPY --from=binaries /scatter/dist/scatter-admin /usr/local/bin/
ENV SCATTER_HTTP__LISTEN=0.0.0.0:8081
EXPOSE 8081/tcp
HEALTHCHECK --interval=10s --timeout=6s CMD ["scatter-admin", "--check", "live"]
ENTRYPOINT ["scatter-admin"]

FROM runtime AS ctl
LABEL org.opencontainers.image.title="scatterctl" \
      org.opencontainers.image.description="Scatter's command-line client"
COPY --from=binaries /scatter/dist/scatterctl /usr/local/bin/
ENTRYPOINT ["scatterctl"]
