import { lazy, Suspense } from 'react'
import type { Field } from '../../parts/form'
import { t } from '../../text'
import '../../styles/workshop.css'

const Markdown = lazy(() => import('./markdown'))

/** The form field for a workshop's instructions, with a preview. */
export const instructionsField = (value?: string): Field => ({
  name: 'task',
  label: t.workshops.instructions,
  hint: t.workshops.instructionsHint,
  kind: 'lines',
  value,
  below: ({ task }) =>
    task && (
      <details>
        <summary className="small">{t.workshops.preview}</summary>
        <div className="task">
          <Suspense>
            <Markdown text={task} />
          </Suspense>
        </div>
      </details>
    ),
})
