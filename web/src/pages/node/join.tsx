import { useEffect, useState } from 'react'
import { api, type Schema, unwrap } from '../../api/client'
import { Command } from '../../parts/copy'
import { InfoDialog } from '../../parts/dialog'
import { shell } from '../../parts/format'
import { Skeleton } from '../../parts/message'
import { t } from '../../text'

/** Creates a join token when it opens, and shows the command to run on the new host. */
export default function Join({ server, close }: { server?: boolean; close: () => void }) {
  const [token, setToken] = useState<Schema<'CreatedToken'>>()
  const [error, setError] = useState('')
  useEffect(() => {
    unwrap(api.POST('/v1/tokens', { body: { role: server ? 'server' : 'node' } })).then(setToken, (err: Error) =>
      setError(err.message),
    )
  }, [server])
  return (
    <InfoDialog title={server ? t.servers.add : t.nodes.joinTitle} close={close}>
      {error && (
        <p className="error" role="alert">
          {error}
        </p>
      )}
      {!token && !error && <Skeleton count={2} />}
      {token && (
        <>
          <p>{t.nodes.joinText}</p>
          <Command
            text={shell`sudo cloister join ${token.servers[0] ?? ''} --token ${token.token}` + (server ? ' --role server' : '')}
          />
          {server && <p>{t.servers.joinWarning}</p>}
          <p className="soft">{t.nodes.joinNeeds}</p>
        </>
      )}
    </InfoDialog>
  )
}
