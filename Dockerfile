# Builds Accede from source, for the container engine's own architecture. It needs BuildKit, which is the default
# since Docker 23, or Podman. No test builds it with an engine; tests/packaging checks what it can without one.
#
#   docker build --tag accede .                                 the image
#   docker build --target packages --output target/package .    the archive, the wheel and the npm package, for Linux
#
# coordinator/packaging/Containerfile explains the image and how to run it. compose.yaml runs it with a database.
FROM docker.io/library/rust:1.100-bookworm AS build
RUN apt-get update \
    && apt-get install --yes --no-install-recommends musl-tools python3 \
    && rm -rf /var/lib/apt/lists/*
WORKDIR /source
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry,sharing=locked \
    --mount=type=cache,target=/cache,sharing=locked \
    CARGO_TARGET_DIR=/cache coordinator/packaging/build-binary

FROM build AS pack
RUN python3 coordinator/packaging/pack.py target/package/accede /packages

FROM scratch AS packages
COPY --from=pack /packages /

FROM scratch
COPY --from=build /source/target/package/accede /accede
COPY --from=build /source/target/package/ca-certificates.crt /etc/ssl/certs/ca-certificates.crt
COPY --from=build --chown=65532:65532 /source/target/package/data /data
USER 65532:65532
ENV ACCEDE_DATA_DIR=/data ACCEDE_LISTEN=0.0.0.0:7700
VOLUME /data
EXPOSE 7700 7701
ENTRYPOINT ["/accede"]
CMD ["serve"]
