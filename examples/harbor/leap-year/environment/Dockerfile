FROM e2bdev/base
WORKDIR /app
COPY leap.py .
