# docker build --tag nodedb .
# docs/guides/installing.md says how to run the image.

FROM rust:1.100-bookworm AS build
WORKDIR /source
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/source/target \
    cargo xtask dist --out /dist tarball \
    && mkdir /unpacked \
    && tar --extract --file /dist/*-linux.tar.gz --directory /unpacked --strip-components 1

# packaging/make_image.py replaces this stage with a tarball that is built already.
FROM scratch AS unpacked
COPY --from=build /unpacked /

# packaging/check_clean.py follows this stage without a container engine.
FROM debian:bookworm-slim
# Webhooks and models need the certificates, and the health check needs curl. Debian removes old versions, so none is pinned.
# hadolint ignore=DL3008
RUN apt-get update \
    && apt-get install --yes --no-install-recommends ca-certificates curl \
    && rm -rf /var/lib/apt/lists/* \
    && groupadd --system --gid 999 nodedb \
    && useradd --system --uid 999 --gid nodedb --home-dir /var/lib/nodedb nodedb \
    && install -d -o nodedb -g nodedb -m 0700 /var/lib/nodedb /var/lib/nodedb-join
COPY --from=unpacked /bin /usr/local/bin
COPY --from=unpacked /share/doc /usr/local/share/doc
COPY packaging/image/entrypoint /usr/local/bin/entrypoint
# The server refuses to listen on a network until the superuser has a password. The entry point generates one.
ENV NODEDB_DATA_DIR=/var/lib/nodedb/data NODEDB_LISTEN=0.0.0.0
USER 999:999
WORKDIR /var/lib/nodedb
VOLUME /var/lib/nodedb
EXPOSE 6432 6433 6480
HEALTHCHECK --interval=5s --start-period=5m \
    CMD ["curl", "--fail", "--silent", "--show-error", "http://127.0.0.1:6480/readyz"]
ENTRYPOINT ["entrypoint"]
CMD ["serve"]
