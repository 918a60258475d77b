# From the repository's root: docker build -f deploy/Dockerfile -t strata .
FROM node:24-bookworm-slim
RUN apt-get update && apt-get install -y --no-install-recommends gcc libc6-dev && rm -rf /var/lib/apt/lists/*
RUN install -d -o node -g node /opt/strata /data
USER node
WORKDIR /opt/strata
COPY --chown=node:node . .
# Building the console needs the development dependencies.
RUN npm ci && npm prune --omit=dev && npm cache clean --force
ENV STRATA_DATA_DIR=/data XDG_CACHE_HOME=/data/cache
VOLUME /data
EXPOSE 55432 55433 55480
HEALTHCHECK --start-period=10m CMD ["node", "-e", "fetch('http://127.0.0.1:55480/health').then(({ ok }) => process.exit(ok ? 0 : 1), () => process.exit(1))"]
ENTRYPOINT ["deploy/entrypoint"]
CMD ["start", "--host", "0.0.0.0"]
