# From the repository's root: docker compose -f deploy/compose.yaml up
services:
  strata:
    build:
      context: ..
      dockerfile: deploy/Dockerfile
    restart: unless-stopped
    stop_grace_period: 2m
    # Parallel queries need more shared memory than the 64 MB that a container has.
    shm_size: 1gb
    ports:
      - 127.0.0.1:55432:55432
      - 127.0.0.1:55433:55433
      - 127.0.0.1:55480:55480
    volumes:
      - data:/data
volumes:
  data:
