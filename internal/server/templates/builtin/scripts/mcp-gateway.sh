# Install the command that the SDKs run.
set -e
printf '#!/bin/sh\nexec /usr/local/bin/cloister-guest mcp-gateway "$@"\n' >/usr/local/bin/mcp-gateway
chmod 755 /usr/local/bin/mcp-gateway
