import { useQuery } from '@tanstack/react-query'
import { useNavigate } from '@tanstack/react-router'
import { api, unwrap } from '../../api/client'
import { chooseProject, everyProject, project } from '../../api/project'
import { type Field, Form, type Values } from '../../parts/form'
import { t } from '../../text'

/** Builds a built-in template, then opens the build log. */
export default function InstallTemplate({ close }: { close: () => void }) {
  const navigate = useNavigate()
  const all = useQuery({
    queryKey: ['builtin-templates'],
    queryFn: ({ signal }) => unwrap(api.GET('/v1/builtin-templates', { signal })),
    throwOnError: true,
  }).data
  if (!all) return null
  const offered = (values: Values) => all.find(item => item.name === values.name)?.options ?? []
  const options = (values: Values) => offered(values).filter(name => values[name])
  const fields: Field[] = [
    {
      name: 'name',
      label: t.templates.name,
      hint: t.templates.installHint,
      kind: 'choice',
      value: all[0]?.name,
      choices: all.map(item => [item.name, `${item.name}: ${item.description}`]),
    },
    ...all
      .flatMap(item => item.options)
      .map(
        (name): Field => ({
          name,
          label: t.templates.include(name),
          kind: 'check',
          when: values => offered(values).includes(name),
        }),
      ),
  ]
  return (
    <Form
      title={t.templates.install}
      verb={t.templates.buildVerb}
      fields={fields}
      command={values => [`cloister template install ${values.name}`, ...options(values)].join(' --with ')}
      run={values =>
        unwrap(
          api.POST('/v1/builtin-templates/{name}', {
            params: { path: { name: values.name ?? '' } },
            body: { options: options(values) },
          }),
        )
      }
      done={(_, values) => t.templates.building(values.name ?? '')}
      kinds={['templates']}
      after={created => {
        if (project() && project() !== everyProject) chooseProject('default') // only that project sees the log
        void navigate({ to: `/templates/${created.template_id}`, search: { build: created.build_id } } as never)
        return 'stay'
      }}
      close={close}
    />
  )
}
