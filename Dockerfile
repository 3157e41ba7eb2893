# Runs `make images` in a Debian container, for machines that are not Debian or Ubuntu, such as a
# Mac:
#
#   docker build --output target .
#   docker load --input target/images.tar
#
# The images themselves are defined in .ci/scripts/images.sh.

FROM docker.io/library/rust:1.100.1-bookworm AS build
ENV XDG_CACHE_HOME=/cache
WORKDIR /source
COPY . .
RUN --mount=type=cache,target=/cache \
    --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/source/target \
    PROFILE=release .ci/scripts/images.sh /images.tar

FROM scratch
COPY --from=build /images.tar /
