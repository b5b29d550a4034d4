# Builds the gateway's image from this tree:
#   docker build --file config/docker/Dockerfile --tag nostr-gateway .
# The targets dht, pkarr and iroh-relay are the servers of docker-compose.yml.
FROM docker.io/library/rust:1.100-bookworm AS build
WORKDIR /src
COPY . .
# The caches are locked here, because cargo's own lock is outside them.
RUN --mount=type=cache,target=/usr/local/cargo/registry,sharing=locked \
    --mount=type=cache,target=/target,sharing=locked \
    CARGO_TARGET_DIR=/target cargo build --locked --profile dist --features dht-testnet --bins \
    && install -D --target-directory=/out /target/dist/nostr-gateway /target/dist/dht-testnet \
    && install -D -m 644 LICENSE /out/share/LICENSE \
    && config/packaging/licenses.py >/out/share/third-party-licenses.txt \
    && for manifest in plugins/*/plugin.toml; do \
        folder=${manifest%/*}; \
        cp --parents $manifest $folder/config.schema.json $folder/*.wasm /out/share || exit; \
    done

FROM docker.io/library/rust:1.100-bookworm AS build-pkarr
RUN --mount=type=cache,id=pkarr-registry,target=/usr/local/cargo/registry,sharing=locked \
    cargo install --locked --root /out pkarr-relay@2.1.0

FROM docker.io/library/rust:1.100-bookworm AS build-iroh-relay
RUN --mount=type=cache,id=iroh-relay-registry,target=/usr/local/cargo/registry,sharing=locked \
    cargo install --locked --root /out --features server iroh-relay@1.7.0

# Collects what the programs need of Debian, which as a whole is larger than the gateway: the C library,
# certificates, and BusyBox for a shell and health checks.
FROM docker.io/library/debian:bookworm-slim AS collect
RUN apt-get update && apt-get install --yes --no-install-recommends busybox ca-certificates
WORKDIR /base
RUN cp --parents --dereference /etc/ssl/certs/ca-certificates.crt /bin/busybox \
        /lib/*/libm.so.6 /lib/*/libgcc_s.so.1 $(ldd /bin/busybox | grep --only-matching '/[^ ]*') . \
    && for name in $(busybox --list); do [ -e "bin/$name" ] || ln -s busybox "bin/$name"; done \
    && install -d usr/bin && ln -s /bin/busybox usr/bin/env \
    && printf 'root:x:0:0::/:/bin/sh\ngateway:x:999:999::/var/lib/nostr-gateway:/bin/sh\n' >etc/passwd \
    && printf 'root:x:0:\ngateway:x:999:\n' >etc/group \
    && install -d -m 1777 tmp \
    && install -d -o 999 -g 999 etc/nostr-gateway \
    && install -d -m 700 -o 999 -g 999 var/lib/nostr-gateway var/lib/pkarr-relay

FROM scratch AS base
COPY --from=collect /base /
ENV PATH=/usr/local/bin:/usr/bin:/bin
USER 999:999

FROM base AS dht
COPY --from=build /out/dht-testnet /usr/local/bin/
COPY --from=build /out/share/LICENSE /out/share/third-party-licenses.txt /usr/local/share/nostr-gateway/
HEALTHCHECK --interval=3s --start-period=1m CMD netstat -lun | grep -q ':6881 '
ENTRYPOINT ["dht-testnet"]

FROM base AS pkarr
COPY --from=build-pkarr /out/bin/pkarr-relay /usr/local/bin/
VOLUME /var/lib/pkarr-relay
HEALTHCHECK --interval=3s --start-period=1m CMD ["wget", "-qO", "/dev/null", "http://127.0.0.1:8080/"]
ENTRYPOINT ["pkarr-relay", "--config", "/etc/pkarr-relay.toml"]

FROM base AS iroh-relay
COPY --from=build-iroh-relay /out/bin/iroh-relay /usr/local/bin/
HEALTHCHECK --interval=3s --start-period=1m CMD ["wget", "-Y", "off", "-qO", "-", "http://127.0.0.1:3340/healthz"]
# It handles no other signal.
STOPSIGNAL SIGINT
ENTRYPOINT ["iroh-relay", "--config-path", "/etc/iroh-relay.toml"]

FROM base AS gateway
COPY --from=build /out/share /usr/local/share/nostr-gateway
COPY --from=build /out/nostr-gateway /usr/local/bin/
# `config set` replaces the file, so the user owns it and its folder. A new volume there inherits both.
COPY --chown=999:999 config/docker/config.toml /etc/nostr-gateway/config.toml
# Variables, not flags, so that they also apply to `docker exec NAME nostr-gateway status`.
ENV NOSTR_GATEWAY_CONFIG=/etc/nostr-gateway/config.toml NOSTR_GATEWAY_DATA_DIR=/var/lib/nostr-gateway
# With a read-only root file system, SQLite puts its temporary files into the working directory.
WORKDIR /var/lib/nostr-gateway
VOLUME /var/lib/nostr-gateway
EXPOSE 4869
# The first start after an upgrade may convert a large database.
HEALTHCHECK --interval=3s --start-period=30m CMD ["wget", "-Y", "off", "-qO", "-", "http://127.0.0.1:4870/health"]
ENTRYPOINT ["nostr-gateway"]
CMD ["run"]
