# The raft-meta image. Build it from the repository root:
#   docker build -f raft-meta/deploy/Dockerfile -t registry.example/raft-meta:0.5.0 .
FROM rust:1.100-bookworm AS build
WORKDIR /source
COPY . .
RUN cargo build --release --locked --package raft-meta --bin raft-meta

FROM debian:bookworm-slim
RUN useradd --uid 10001 --user-group --no-create-home raft-meta && install -d -o raft-meta -g raft-meta -m 700 /data
COPY --from=build /source/target/release/raft-meta /usr/local/bin/raft-meta
USER 10001:10001
# A subdirectory of the volume, so that it can be moved aside for a restore.
ENV ETCD_DATA_DIR=/data/raft-meta
VOLUME /data
EXPOSE 2379 2380
ENTRYPOINT ["raft-meta"]
