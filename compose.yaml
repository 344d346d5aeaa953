# A coordinator, PostgreSQL and a proxy, for trying Accede. There is no TLS and the password is public, so the
# ports are open to this machine only.
#
#   docker compose up --build --wait
#   docker compose exec coordinator /accede tx list
#   docker compose down --volumes
#
# Services connect to postgres://app:app@127.0.0.1:6543/app. For psql and other clients without a package, add
# ?options=-c%20accede.xid%3Dlocal. The console is at http://127.0.0.1:7700/console.
# For actions and messages, give the coordinator the settings saga_callbacks and callback_credentials.
name: accede

services:
  postgres:
    image: docker.io/library/postgres:17
    # Each held session is prepared before it commits.
    command: [postgres, -c, max_prepared_transactions=100]
    environment:
      POSTGRES_DB: app
      POSTGRES_USER: app
      POSTGRES_PASSWORD: app
    volumes:
      - postgres:/var/lib/postgresql/data
    healthcheck:
      # Over TCP, because the temporary server of the first start already listens on the Unix socket.
      test: [CMD, pg_isready, --host, 127.0.0.1, --username, app]
      <<: &timing
        interval: 2s
        timeout: 10s
        retries: 5
        start_period: 1m

  coordinator:
    build: .
    command: [serve, --insecure, --console, "on"]
    ports:
      - 127.0.0.1:7700:7700
    volumes:
      - coordinator:/data
    healthcheck:
      test: [CMD, /accede, probe, "http://127.0.0.1:7700/readyz"]
      <<: *timing

  schema:
    build: .
    command: [schema, create, &database "postgres://app:app@postgres:5432/app"]
    depends_on:
      postgres: { condition: service_healthy }

  proxy:
    build: .
    # Held sessions need no further step after a migration. AT would need `schema capture`.
    command: [proxy, --mode, held, --listen, "0.0.0.0:6543", --insecure, --http-listen, "127.0.0.1:6580"]
    environment:
      ACCEDE_COORDINATOR: http://coordinator:7700
      PROXY_DATABASE_URL: *database
    ports:
      - 127.0.0.1:6543:6543
    depends_on:
      coordinator: { condition: service_healthy }
      schema: { condition: service_completed_successfully }
    healthcheck:
      test: [CMD, /accede, probe, "http://127.0.0.1:6580/readyz"]
      <<: *timing
    # The proxy waits up to 15 s for open transactions.
    stop_grace_period: 20s

volumes:
  coordinator:
  postgres:
