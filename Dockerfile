# Holdfast image: a single binary that runs as a non-root user and stores its data in /data.
#
#   docker build -t holdfast .
#   docker run -p 6379:6379 -v holdfast-data:/data holdfast
#   docker run ... holdfast --appendonly yes          # directives, as in redis.conf
#
# If you cannot pull the default images, override them. BUILD_IMAGE must be able to run BUILD_COMMAND, and
# RUNTIME_IMAGE needs a C library.
ARG BUILD_IMAGE=rust:1-bookworm
ARG RUNTIME_IMAGE=debian:bookworm-slim

FROM ${BUILD_IMAGE} AS build
# Puts the binary into target/dist.
ARG BUILD_COMMAND="cargo build --profile dist --locked -p holdfast"
WORKDIR /src
COPY . .
RUN eval "${BUILD_COMMAND}" && mkdir -p /image/data /image/usr/local/bin && cp target/dist/holdfast /image/usr/local/bin/holdfast

FROM ${RUNTIME_IMAGE}
COPY --from=build /image/usr/local/bin/holdfast /usr/local/bin/holdfast
# Numeric IDs, because the image may have no /etc/passwd. A new volume inherits this directory's owner.
COPY --from=build --chown=999:999 /image/data /data
USER 999:999
WORKDIR /data
VOLUME /data
# Client port and cluster bus port.
EXPOSE 6379 16379
HEALTHCHECK --interval=5s --timeout=3s --start-period=30s CMD ["/usr/local/bin/holdfast", "healthcheck"]
# As in the Redis image, protected mode is off and the container network controls access to the port.
ENTRYPOINT ["/usr/local/bin/holdfast", "--protected-mode", "no"]
