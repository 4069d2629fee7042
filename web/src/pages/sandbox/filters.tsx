import { Link } from '@tanstack/react-router'
import { useNodeNames } from '../../api/names'
import { usePageSearch } from '../../search'
import { t } from '../../text'

/** Shows the node and template filters that links from other pages set. Clicking one clears it. */
export function ActiveFilters() {
  const { node, template } = usePageSearch()
  const names = useNodeNames()
  return Object.entries({ node: node && names(node), template }).map(
    ([field, value]) =>
      value && (
        <Link
          key={field}
          to="."
          search={(old: object) => ({ ...old, [field]: undefined })}
          className="label"
          title={t.parts.clear}
        >
          {value} ×
        </Link>
      ),
  )
}
