FROM debian:13
RUN apt-get update && apt-get install -y --no-install-recommends curl postgresql-client python3
ENV PGHOST=db PGUSER=postgres PGPASSWORD=example
WORKDIR /app
COPY app.py .
