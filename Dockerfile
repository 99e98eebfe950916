# The router as a container image; docs/reference/install.md says how it is run.
#
#   docker build -t weft .
#
# BASE needs a C library at least as new as that of BUILDER; iptables is installed where it has none.
ARG BUILDER=rust:1-bookworm
ARG BASE=debian:bookworm-slim

FROM ${BUILDER} AS build
WORKDIR /src
COPY . .
RUN cargo build --release --locked --bin weft

FROM ${BASE}
RUN command -v iptables || \
    (apt-get update && apt-get install -y --no-install-recommends iptables && rm -rf /var/lib/apt/lists/*)
COPY --from=build /src/target/release/weft /usr/local/bin/weft
# The host's name servers, where docs/reference/install.md has /etc mounted. Its resolv.conf may be a link that leads to /run.
RUN mkdir -p /host && ln -s /run /host/run
ENV WEFT_RESOLV_CONF=/host/etc/resolv.conf
# A container of a newer image takes over from the one that is running.
ENV WEFT_TAKEOVER=yes
ENTRYPOINT ["/usr/local/bin/weft"]
CMD ["launch", "--foreground"]
