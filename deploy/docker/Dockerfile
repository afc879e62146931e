# docker build -f deploy/docker/Dockerfile -t holdfast .
FROM rust:1-bookworm AS build
RUN apt-get update && apt-get install -y --no-install-recommends clang libclang-dev ccache && rm -rf /var/lib/apt/lists/*
WORKDIR /src
COPY . .
RUN cargo build --release --locked -p holdfast-node -p holdfast-ctl --bins

FROM debian:bookworm-slim
RUN useradd --system --uid 2379 --home-dir /var/lib/holdfast --create-home holdfast
COPY --from=build /src/target/release/holdfast /src/target/release/holdfastctl /usr/bin/
USER holdfast
VOLUME /var/lib/holdfast
EXPOSE 2379 2380
STOPSIGNAL SIGTERM
ENTRYPOINT ["/usr/bin/holdfast"]
CMD ["serve", "--help"]
