# The context is an unpacked release archive:
#     docker build -f deploy/image/Dockerfile -t bifrust .
# `cargo xtask release` reads this file too, and writes the same image without a container engine.
# In a clone, use the Dockerfile at the root instead.
FROM scratch
COPY bifrust /usr/bin/bifrust
COPY bifrust-connect /usr/bin/bifrust-connect
COPY deploy/image/bifrust.toml /etc/bifrust/bifrust.toml
COPY deploy/image/passwd /etc/passwd
COPY deploy/image/group /etc/group
COPY deploy/image/ca-certificates.crt /etc/ssl/certs/ca-certificates.crt
COPY LICENSE /usr/share/doc/bifrust/LICENSE
COPY licenses /usr/share/doc/bifrust/licenses
COPY sbom.cdx.json /usr/share/doc/bifrust/sbom.cdx.json
# An empty folder. A new volume takes its owner.
COPY --chown=10001:10001 deploy/image/data /var/lib/bifrust
USER 10001:10001
VOLUME ["/var/lib/bifrust"]
# The data folder of a config that names none.
ENV BIFRUST_VOLUME=/var/lib/bifrust
EXPOSE 1883 8083 8091
HEALTHCHECK --interval=10s --timeout=5s --start-period=60s CMD ["/usr/bin/bifrust", "health"]
ENTRYPOINT ["/usr/bin/bifrust"]
CMD ["start", "--config", "/etc/bifrust/bifrust.toml"]
