FROM debian:13
RUN touch /usr/local/bin/notes
ENV DB_PASSWORD=example
