# An image of raft-kv. In the root of the repository:
#   docker build -f docs/operating/Dockerfile -t registry.example/raft-kv:0.5.0 .
FROM rust:1.100-bookworm AS build
WORKDIR /source
COPY . .
RUN cargo build --release --locked --package raft-kv

FROM debian:bookworm-slim
RUN useradd --uid 10001 --user-group --no-create-home raft-kv && install -d -o raft-kv -g raft-kv -m 700 /data
COPY --from=build /source/target/release/raft-kv /usr/local/bin/raft-kv
USER 10001:10001
ENV RAFT_KV_SERVE_DATA=/data RAFT_KV_SERVE_LISTEN=0.0.0.0:7101
VOLUME /data
EXPOSE 7101
ENTRYPOINT ["raft-kv"]
CMD ["serve"]
