FROM e2bdev/base
RUN useradd --create-home ada
ENV FROM_IMAGE="two words" PATH=/opt/tool:$PATH
USER ada
WORKDIR /home/ada
