# Build from the repository's root: docker build -f examples/deploy/Dockerfile -t orders .
FROM rust:1.100-bookworm AS build
WORKDIR /src
COPY . .
# Pass `--build-arg DURACTOR_COMMIT=$(git rev-parse HEAD)` to have the status name the commit.
ARG DURACTOR_COMMIT
# Optimize across crates. The service needs less CPU time, and the build takes longer.
ENV CARGO_PROFILE_RELEASE_LTO=thin CARGO_PROFILE_RELEASE_CODEGEN_UNITS=1
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/src/target \
    cargo build --locked --release -p orders -p duractor-cli \
    && cp target/release/orders target/release/duractor /usr/local/bin/

FROM debian:bookworm-slim
# The CA certificates are needed only for a webhook that uses HTTPS.
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates \
    && rm -rf /var/lib/apt/lists/* \
    && install -d -o 10001 -g 10001 /var/lib/orders /etc/orders/tls
COPY --from=build /usr/local/bin/orders /usr/local/bin/duractor /usr/local/bin/
USER 10001:10001
# Other nodes, orders, and the admin API.
EXPOSE 7400 8080 9400
ENTRYPOINT ["/usr/local/bin/orders"]
