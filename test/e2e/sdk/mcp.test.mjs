import { Template } from 'e2b'
import { test } from 'node:test'
import { testGateway } from './mcp-servers.mjs'

const install = `printf '#!/bin/sh\\nexec cloister-guest mcp-gateway "$@"' >/usr/bin/mcp-gateway && chmod 755 /usr/bin/mcp-gateway`

test('the mcp option serves repositories', (t) => testGateway(t, Template().fromTemplate('base').runCmd(install, { user: 'root' })))
