import { Button } from '@mantine/core'
import { useState } from 'react'
import { api, unwrap } from '../../api/client'
import { useNodeNames } from '../../api/names'
import { confirmAction } from '../../parts/confirm'
import { Form } from '../../parts/form'
import { flag, shell, size } from '../../parts/format'
import { Table } from '../../parts/table'
import { t } from '../../text'
import { kinds, type VM } from './actions'

const at = (vm: VM) => ({ params: { path: { id: vm.id } } })

const remove = (vm: VM) =>
  confirmAction({
    title: t.vms.removeTitle(vm.name),
    text: t.vms.removeText,
    verb: t.vms.remove,
    done: t.vms.removed(vm.name),
    command: shell`cloister vm clean ${vm.id}`,
    kinds,
    run: () => unwrap(api.DELETE('/v1/orphans/vms/{id}', at(vm))),
  })

/** The VMs that exist on nodes but have no record on the server. */
export default function Orphans({ of: all }: { of: VM[] }) {
  const node = useNodeNames()
  const [chosen, choose] = useState<VM>()
  return (
    <>
      <p className="soft">{t.vms.orphansHint}</p>
      <Table
        name={t.vms.orphans}
        rows={all}
        id={vm => vm.id}
        columns={[
          { name: t.vms.name, cell: vm => vm.name },
          { name: t.vms.id, phone: 'hide', cell: vm => vm.id },
          { name: t.vms.project, cell: vm => vm.project },
          { name: t.vms.node, cell: vm => node(vm.node_id ?? '') },
          { name: t.vms.disk, width: '84px', number: true, phone: 'hide', cell: vm => size(vm.disk_bytes) },
          {
            name: '',
            width: '180px',
            number: true,
            cell: vm => (
              <>
                <Button size="compact-xs" variant="subtle" onClick={() => choose(vm)}>
                  {t.vms.recover}
                </Button>
                <Button size="compact-xs" variant="subtle" color="red" onClick={() => remove(vm)}>
                  {t.vms.remove}
                </Button>
              </>
            ),
          },
        ]}
        empty={null}
      />
      {chosen && (
        <Form
          title={`${t.vms.recover} ${chosen.name}`}
          verb={t.vms.recover}
          fields={[{ name: 'name', label: t.vms.name, value: chosen.name, required: true }]}
          command={values => shell`cloister vm recover ${chosen.id}` + flag('name', values.name, chosen.name)}
          run={values => unwrap(api.POST('/v1/orphans/vms/{id}/recover', { ...at(chosen), body: { name: values.name } }))}
          done={vm => t.vms.recovered(vm.name)}
          kinds={kinds}
          close={() => choose(undefined)}
        />
      )}
    </>
  )
}
