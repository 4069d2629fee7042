FROM e2bdev/base
# The E2B adapter writes a sample's files to root's home, so commands have to start there.
WORKDIR /root
