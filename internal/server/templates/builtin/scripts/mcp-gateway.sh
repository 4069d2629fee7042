# Install the command that the SDKs run.
set -e
printf '#!/bin/sh\nexec /usr/local/bin/cloister-guest mcp-gateway "$@"\n' >/usr/local/bin/mcp-gateway
chmod 755 /usr/local/bin/mcp-gateway
ln -sf ../bin/mcp-gateway /usr/local/sbin/mcp-gateway # Root searches here first, and any user could take the name.
