# The image with Kerberos. `cargo x dist` writes a smaller one without it, which has the same paths and
# settings. Build from the repository root:
#   docker build -f docker/Dockerfile -t tidewire .
FROM rust:1.95-slim-bookworm AS build
# librdkafka is compiled from source.
RUN apt-get update \
    && apt-get install --yes --no-install-recommends build-essential cmake pkg-config perl \
       libcurl4-openssl-dev libkrb5-dev libsasl2-dev libssl-dev libzstd-dev zlib1g-dev \
    && rm -rf /var/lib/apt/lists/*
WORKDIR /source
COPY . .
RUN cargo build --release --locked --package tidewire --features kerberos \
    && install -D target/release/tidewire /out/tidewire

FROM debian:bookworm-slim
# curl is for the health checks of existing Compose files.
RUN apt-get update \
    && apt-get install --yes --no-install-recommends ca-certificates curl libsasl2-modules-gssapi-mit libssl3 zlib1g \
    && rm -rf /var/lib/apt/lists/* \
    && groupadd --gid 10001 tidewire \
    && useradd --uid 10001 --gid 10001 --home-dir /var/lib/tidewire --shell /usr/sbin/nologin tidewire \
    && install -d -o tidewire -g tidewire -m 700 /var/lib/tidewire
COPY --from=build /out/tidewire /usr/local/bin/tidewire
LABEL org.opencontainers.image.title="Tidewire"
LABEL org.opencontainers.image.description="Exactly-once replication from PostgreSQL and Kafka into Kafka"
LABEL org.opencontainers.image.licenses="Apache-2.0"
LABEL org.opencontainers.image.version="0.8.0"
USER 10001:10001
ENV TIDEWIRE_COORDINATOR_HTTP_LISTEN=0.0.0.0:7480
ENV TIDEWIRE_NODE_HTTP_LISTEN=0.0.0.0:7481
ENV TIDEWIRE_RUN_DATA_DIR=/var/lib/tidewire/data
VOLUME /var/lib/tidewire
# gRPC, the metrics and health endpoints of a coordinator and of a node, and the console.
EXPOSE 7400 7480 7481 7490
HEALTHCHECK CMD ["tidewire", "health"]
ENTRYPOINT ["tidewire"]
CMD ["--help"]
