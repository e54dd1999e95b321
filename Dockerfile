# The Holdfast image. It takes the same arguments as the official Redis and Valkey images. See docs/guide/install.md.
#
#   docker build -t holdfast .
#   docker run -p 127.0.0.1:6379:6379 -v holdfast-data:/data holdfast --appendonly yes
#
# If you cannot pull the default images, override them. BUILD_IMAGE must be able to run BUILD_COMMAND, and
# RUNTIME_IMAGE must be based on Debian.
ARG BUILD_IMAGE=rust:1-bookworm
ARG RUNTIME_IMAGE=debian:bookworm-slim

# The workspace with empty crates. It changes only if the dependencies or the build's settings do.
FROM ${BUILD_IMAGE} AS skeleton
WORKDIR /src
COPY . .
RUN deploy/copy-skeleton /skeleton

FROM ${BUILD_IMAGE} AS build
# Puts the binary into target/release-lto.
ARG BUILD_COMMAND=deploy/build-binary
WORKDIR /src
# These two layers compile the dependencies. Docker's cache keeps them when the source changes, with or without BuildKit.
COPY --from=skeleton /skeleton .
RUN eval "${BUILD_COMMAND}"
# The commit for --version. It is needed only if the build context has no .git directory.
ARG HOLDFAST_GIT_SHA
COPY . .
# Cargo compares modification times, and the real sources may be older than the empty crates' output.
RUN find . -path './crates/*.rs' -exec touch {} + && eval "${BUILD_COMMAND}"

FROM ${RUNTIME_IMAGE}
# Backups to S3 need the CA certificates.
ARG EXTRA_PACKAGES=ca-certificates
# In docker-compose.yml, the proxies need haproxy and socat, and the Sentinel profile needs socat.
# The user has the same ID as in the official images, so that their volumes keep working.
# Debian's /etc/redis is readable only by the user's previous ID, but people mount their configuration there.
RUN set -eu; \
    packages="haproxy redis-sentinel redis-tools socat $EXTRA_PACKAGES"; \
    if ! dpkg -s $packages >/dev/null 2>&1; then \
        apt-get update; \
        DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends $packages; \
        rm -rf /var/lib/apt/lists/*; \
    fi; \
    groupmod -o -g 999 redis; \
    usermod -o -u 999 redis; \
    install -d -o redis -g redis -m 1777 /data /backups; \
    rm -rf /etc/redis /var/log/redis; \
    install -d -o redis -g redis /etc/redis /var/log/redis; \
    cd /usr/local/bin; \
    ln -s /usr/bin/redis-sentinel redis-sentinel; \
    for family in redis valkey; do \
        for name in server check-aof check-rdb; do ln -s holdfast $family-$name; done; \
        for name in cli benchmark; do ln -s /usr/bin/redis-$name $family-$name; done; \
    done
COPY deploy/docker/ /usr/local/bin/
COPY LICENSE deploy/licenses/THIRD-PARTY /usr/share/doc/holdfast/
COPY --from=build /src/target/release-lto/holdfast /usr/local/bin/
# As in the Redis image, protected mode is off and the container network controls access to the port.
# /dev/shm is writable even if the root file system is read-only.
ENV HOLDFAST_DEFAULTS="protected-mode no" HOLDFAST_HEALTH_FILE=/dev/shm/holdfast-health
WORKDIR /data
VOLUME /data
EXPOSE 6379
# The timeout includes the start of the process, which takes seconds on a busy host. Compose's own checks inherit it.
HEALTHCHECK --interval=5s --timeout=30s --start-period=10m CMD ["holdfast", "healthcheck"]
ENTRYPOINT ["docker-entrypoint.sh"]
CMD ["redis-server"]
