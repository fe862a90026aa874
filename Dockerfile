# Builds the image from the source. It needs only Docker, also on macOS and Windows:
#     docker build -t bifrust:0.6.0 .
#     docker run -d -p 127.0.0.1:1883:1883 -v bifrust:/var/lib/bifrust -e BIFRUST_FIRST_USER=alice -e BIFRUST_FIRST_PASSWORD=s3cret bifrust:0.6.0
# The build takes up to 30 CPU-minutes. The files in deploy/compose use the image under this name.
#

# In the unpacked archive of a release, use deploy/image/Dockerfile instead, which compiles nothing.
FROM rust:1-slim-bookworm AS build
RUN apt-get update && apt-get install --yes --no-install-recommends musl-dev
WORKDIR /source
COPY rust-toolchain.toml ./
RUN rustup toolchain install --no-self-update && rustup target add "$(uname -m)-unknown-linux-musl"
COPY . .
# Without the target folder, the engine's cache keeps a much smaller layer.
RUN cargo xtask release --arch "$(uname -m)" --out /packages && rm -r target
RUN mkdir /archive && tar -xf /packages/*.tar.gz -C /archive --strip-components=1

# The instructions of deploy/image/Dockerfile. A test in xtask/src/release/dockerfile.rs keeps them the same.
FROM scratch
COPY --from=build /archive/bifrust /usr/bin/bifrust
COPY --from=build /archive/bifrust-connect /usr/bin/bifrust-connect
COPY --from=build /archive/deploy/image/bifrust.toml /etc/bifrust/bifrust.toml
COPY --from=build /archive/deploy/image/passwd /etc/passwd
COPY --from=build /archive/deploy/image/group /etc/group
COPY --from=build /archive/deploy/image/ca-certificates.crt /etc/ssl/certs/ca-certificates.crt
COPY --from=build /archive/LICENSE /usr/share/doc/bifrust/LICENSE
COPY --from=build /archive/licenses /usr/share/doc/bifrust/licenses
COPY --from=build /archive/sbom.cdx.json /usr/share/doc/bifrust/sbom.cdx.json
# An empty folder. A new volume takes its owner.
COPY --chown=10001:10001 --from=build /archive/deploy/image/data /var/lib/bifrust
USER 10001:10001
VOLUME ["/var/lib/bifrust"]
# The data folder of a config that names none.
ENV BIFRUST_VOLUME=/var/lib/bifrust
EXPOSE 1883 8083 8091
HEALTHCHECK --interval=10s --timeout=5s --start-period=60s CMD ["/usr/bin/bifrust", "health"]
ENTRYPOINT ["/usr/bin/bifrust"]
CMD ["start", "--config", "/etc/bifrust/bifrust.toml"]
