# The image for a single machine and for all roles of a cluster. See docs/operations/deployment.md.
# From the repository's root: docker build -f deploy/Dockerfile -t strata .

# Debian or a derivative. Its glibc defines the libc collations.
ARG BASE_IMAGE=docker.io/library/debian:bookworm-slim
ARG MICROMAMBA_IMAGE=docker.io/mambaorg/micromamba:2

FROM ${MICROMAMBA_IMAGE} AS micromamba

FROM ${BASE_IMAGE} AS base
# libnss-unknown gives a name to a user ID that the container runtime assigns. initdb and psql fail without one.
RUN apt-get update && apt-get install -y --no-install-recommends tini libatomic1 libstdc++6 libnss-unknown \
 && apt-get clean && rm -rf /var/lib/apt/lists/* \
 && useradd --non-unique --uid 1000 --user-group --home-dir /tmp strata \
 && install -d -o 1000 -g 1000 /data

# Most production databases use en_US.UTF-8. Only the compiled locale reaches the final image.
FROM base AS locales
RUN apt-get update && apt-get install -y --no-install-recommends locales \
 && localedef --no-archive -i en_US -f UTF-8 /usr/lib/locale/en_US.utf8

# Built on the same base, because Strata loads only native libraries that were compiled for its glibc.
FROM base AS tools
RUN apt-get update && apt-get install -y --no-install-recommends ca-certificates gcc libc6-dev
# Optional: the certificate authorities of a mirror or a proxy. They do not reach the final image.
RUN --mount=type=secret,id=ca-certificates \
    if [ -f /run/secrets/ca-certificates ]; then cat /run/secrets/ca-certificates >> /etc/ssl/certs/ca-certificates.crt; fi
COPY --from=micromamba /bin/micromamba /usr/local/bin/
ARG CONDA_CHANNEL=conda-forge
ENV CONDA_CHANNELS=${CONDA_CHANNEL} MAMBA_ROOT_PREFIX=/var/cache/mamba \
    MAMBA_SSL_VERIFY=/etc/ssl/certs/ca-certificates.crt NODE_EXTRA_CA_CERTS=/etc/ssl/certs/ca-certificates.crt

FROM tools AS postgres
ARG POSTGRES_MAJORS="15 16 17 18"
COPY deploy/install-postgres /usr/local/bin/
RUN --mount=type=cache,target=/var/cache/mamba install-postgres ${POSTGRES_MAJORS}

FROM tools AS dependencies
# This Node only runs npm. Strata's own Node is in package-lock.json.
RUN --mount=type=cache,target=/var/cache/mamba micromamba create -y --always-copy -p /opt/npm nodejs=26
WORKDIR /build
COPY package.json package-lock.json ./
COPY runtime/package.json runtime/
ARG NPM_CONFIG_REGISTRY
# The package bundles all libraries except libpg-query (tools/build-package.ts).
RUN --mount=type=cache,target=/root/.npm export PATH=/opt/npm/bin:$PATH \
 && npm ci --ignore-scripts --no-audit --no-fund && mkdir /runtime \
 && npm query '#libpg-query, #libpg-query *' > /tmp/packages.json \
 && cp -r --parents $(node -p 'require("/tmp/packages.json").map((each) => each.location).join(" ")') \
      node_modules/node-linux-*/bin/node node_modules/node-linux-*/LICENSE /runtime \
 && find /runtime \( -name '*.ts' -o -name '*.map' \) -type f -delete \
 && strip /runtime/node_modules/node-linux-*/bin/node

FROM dependencies AS package
COPY . .
# Node's compile cache is valid only for the paths and the user that it was created with.
RUN --mount=type=cache,target=/var/cache/strata export NODE_COMPILE_CACHE=/var/cache/strata \
 && cache=/opt/strata/node_modules/.cache/strata \
 && bin/node tools/build-package.ts && bin/node tools/native-libraries.ts $cache \
 && cp -r --parents LICENSE package.json bin dist deploy/entrypoint tools/load-package.ts /opt/strata \
 && cp -r /runtime/node_modules /opt/strata && chmod -R a+rX /opt/strata && chown 1000 $cache \
 && NODE_COMPILE_CACHE=$cache STRATA_MAIN=tools/load-package.ts \
      setpriv --reuid 1000 --regid 1000 --clear-groups /opt/strata/bin/strata \
 && rm -r /opt/strata/tools /opt/strata/node_modules/* && chown -R 0:0 $cache && chmod -R a+rX $cache

# The layers are ordered by how often they change. A change in src/ replaces only the last one.
FROM base
COPY --from=locales /usr/lib/locale/en_US.utf8 /usr/lib/locale/en_US.utf8
COPY --from=postgres /opt/postgres /opt/postgres
# "strata import" looks for the pg_dump of each major in /usr/lib/postgresql.
RUN newest=$(ls -d /opt/postgres/[0-9]* | tail -n 1) \
 && for program in psql pg_dump pg_restore pg_isready pgbench; do ln -s $newest/bin/$program /usr/local/bin/; done \
 && ln -s /opt/postgres /usr/lib/postgresql \
 && ln -s /opt/strata/bin/strata /opt/strata/bin/node /usr/local/bin/
COPY --from=dependencies /runtime /opt/strata
COPY --from=package /opt/strata /opt/strata
ENV HOME=/tmp STRATA_DATA_DIR=/data STRATA_PG_ROOT=/opt/postgres STRATA_EXTENSIONS_DIR=/data/cache/extensions
USER 1000:1000
WORKDIR /opt/strata
VOLUME /data
EXPOSE 55432 55433 55480
HEALTHCHECK --start-period=10m CMD ["node", "-e", "fetch('http://127.0.0.1:55480/health').then(({ ok }) => process.exit(ok ? 0 : 1), () => process.exit(1))"]
ENTRYPOINT ["/usr/bin/tini", "-s", "--", "/opt/strata/deploy/entrypoint"]
CMD ["start", "--host", "0.0.0.0"]
