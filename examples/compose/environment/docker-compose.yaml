services:
  main: # the agent's container
    x-default: true
    build: .
    command: sleep infinity
    networks: [default, backend]
    depends_on:
      app:
        condition: service_healthy

  app:
    build: .
    command: python3 app.py
    mem_limit: 256m
    networks: [backend]
    depends_on:
      db:
        condition: service_healthy
    healthcheck:
      test: curl --fail http://localhost:8000/
      interval: 2s
      retries: 60

  db:
    image: postgres:18
    environment:
      POSTGRES_PASSWORD: example
    volumes:
      - ./orders.sql:/docker-entrypoint-initdb.d/orders.sql:ro
    networks: [backend]
    healthcheck:
      test: pg_isready --host 127.0.0.1
      interval: 2s
      retries: 60

networks:
  backend:
    internal: true
