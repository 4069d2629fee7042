FROM debian:13
RUN apt-get update && apt-get install -y --no-install-recommends python3
WORKDIR /srv/site
RUN echo 'It works' >index.html
