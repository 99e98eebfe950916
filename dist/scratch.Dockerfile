# The router as an image of nothing but the static program and iptables; docs/install.md says more.
#
#   cargo xtask dist && docker build -f dist/scratch.Dockerfile -t weft .
ARG BASE=debian:bookworm-slim
FROM ${BASE} AS tools
RUN command -v iptables || \
    (apt-get update && apt-get install -y --no-install-recommends iptables)
# All of iptables' extensions, since it cannot list a chain in which somebody uses one that is missing.
RUN set -e; mkdir -p /image/host /image/run; cd /usr/sbin; \
    tools="$PWD/xtables-nft-multi $PWD/xtables-legacy-multi $(echo /usr/lib/*/xtables/*.so)"; \
    cp --parents --no-dereference $tools /image; \
    cp --parents $(ldd $tools | grep -o '/[^ ]*\.so\.[0-9]*' | sort -u) /image; \
    for tool in iptables ip6tables; do for kind in nft legacy; do \
        ln -s xtables-$kind-multi /image/usr/sbin/$tool-$kind; \
    done; done; \
    mkdir /image/var; ln -s /run /image/var/run; ln -s /run /image/host/run

FROM scratch
COPY --from=tools /image /
COPY target/*/release/weft /usr/local/bin/weft
ENV WEFT_RESOLV_CONF=/host/etc/resolv.conf
ENV WEFT_TAKEOVER=yes
ENTRYPOINT ["/usr/local/bin/weft"]
CMD ["launch", "--foreground"]
