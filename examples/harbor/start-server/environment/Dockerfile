FROM e2bdev/base
WORKDIR /srv/site
RUN echo 'It works' >index.html
