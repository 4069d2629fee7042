import { Button } from '@mantine/core'
import { useState } from 'react'
import { api, forProject, unwrap } from '../../api/client'
import { usePermissions } from '../../api/me'
import { RelativeTime } from '../../parts/age'
import { confirmAction } from '../../parts/confirm'
import { Form } from '../../parts/form'
import { shell } from '../../parts/format'
import { Empty } from '../../parts/message'
import { Table } from '../../parts/table'
import { t } from '../../text'
import { kinds, type VM } from './actions'

export default function Snapshots({ vm }: { vm: VM }) {
  const can = usePermissions()
  const [creating, setCreating] = useState(false)
  const off = vm.state === 'stopped' || vm.state === 'crashed'
  const at = (name: string) => ({ params: { path: { id: vm.id, name } }, ...forProject(vm) })
  const rollback = (name: string) =>
    confirmAction({
      title: t.vms.rollbackTitle(name),
      text: t.vms.rollbackText,
      verb: t.vms.rollback,
      done: t.vms.rolledBack(name),
      command: shell`cloister vm rollback ${vm.name} ${name}`,
      kinds,
      run: () => unwrap(api.POST('/v1/vms/{id}/snapshots/{name}/rollback', at(name))),
    })
  const deleteSnapshot = (name: string) =>
    confirmAction({
      title: t.vms.deleteSnapshotTitle(name),
      text: t.vms.deleteSnapshotText,
      verb: t.vms.deleteSnapshot,
      done: t.vms.snapshotDeleted(name),
      command: shell`cloister vm forget ${vm.name} ${name}`,
      kinds,
      run: () => unwrap(api.DELETE('/v1/vms/{id}/snapshots/{name}', at(name))),
    })
  return (
    <>
      {can.use && (
        <div className="below where">
          <Button variant="default" onClick={() => setCreating(true)}>
            {t.vms.snapshot}
          </Button>
          {!off && <span className="soft">{t.vms.stopToRollBack}</span>}
        </div>
      )}
      <Table
        name={t.vms.tabs.snapshots}
        rows={vm.snapshots ?? []}
        id={each => each.name}
        columns={[
          { name: t.vms.snapshotName, cell: each => each.name },
          {
            name: t.vms.createdAt,
            width: '120px',
            number: true,
            phone: 'side',
            cell: each => <RelativeTime at={each.created_at} />,
          },
          {
            name: '',
            width: '220px',
            number: true,
            cell: each =>
              can.use && (
                <>
                  <Button size="compact-xs" variant="subtle" disabled={!off} onClick={() => rollback(each.name)}>
                    {t.vms.rollback}
                  </Button>
                  <Button size="compact-xs" variant="subtle" color="red" onClick={() => deleteSnapshot(each.name)}>
                    {t.vms.deleteSnapshot}
                  </Button>
                </>
              ),
          },
        ]}
        empty={<Empty title={t.vms.snapshotNone} hint={t.vms.snapshotHint} />}
      />
      {creating && (
        <Form
          title={t.vms.snapshot}
          verb={t.vms.snapshot}
          fields={[{ name: 'name', label: t.vms.snapshotName, required: true }]}
          command={values => shell`cloister vm snapshot ${vm.name} ${values.name || 'NAME'}`}
          run={values =>
            unwrap(
              api.POST('/v1/vms/{id}/snapshots', {
                params: { path: { id: vm.id } },
                body: { name: values.name ?? '' },
                ...forProject(vm),
              }),
            )
          }
          done={(_, values) => t.vms.snapshotCreated(values.name ?? '')}
          kinds={kinds}
          close={() => setCreating(false)}
        />
      )}
    </>
  )
}
