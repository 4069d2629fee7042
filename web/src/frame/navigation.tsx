import { useComputedColorScheme, useMantineColorScheme } from '@mantine/core'
import { IconMoon, IconSearch, IconSettings, IconSun } from '@tabler/icons-react'
import { Link } from '@tanstack/react-router'
import { useMe, usePermissions } from '../api/me'
import { Logo } from '../parts/logo'
import { t } from '../text'
import { openFinder } from './finder-store'
import { Guide } from './guide'
import { overview, type PageLink, pageGroups } from './pages'
import { ProjectChoice } from './project-choice'

function Item({ page }: { page: PageLink }) {
  return (
    <li>
      <Link to={page.to} activeOptions={{ exact: page.to === '/' }} activeProps={{ 'data-chosen': '' } as never}>
        <page.icon size={16} stroke={1.6} />
        {page.name}
      </Link>
    </li>
  )
}

/** The sidebar. It links to the pages that the user has permission to view. */
export function Navigation() {
  const caller = useMe()
  const can = usePermissions()
  return (
    <>
      <div className="brand">
        <Logo size={20} />
        <span>{t.frame.name}</span>
      </div>
      <ProjectChoice />
      <button type="button" className="find" onClick={openFinder}>
        <IconSearch size={14} />
        {t.frame.search}
        <kbd>Ctrl+K</kbd>
      </button>
      <nav aria-label={t.frame.navigation}>
        <ul>
          <Item page={overview} />
        </ul>
        {pageGroups.map(group => {
          const pages = group.pages.filter(page => can[page.needs])
          if (pages.length === 0) return null
          return (
            <div key={group.name}>
              <h2>{group.name}</h2>
              <ul>
                {pages.map(page => (
                  <Item key={page.to} page={page} />
                ))}
              </ul>
            </div>
          )
        })}
      </nav>
      <div className="self">
        <Link to="/settings" activeProps={{ 'data-chosen': '' } as never} title={t.frame.pages.settings}>
          <IconSettings size={16} stroke={1.6} />
          <span className="cut">{caller?.user || caller?.key_name || t.frame.pages.settings}</span>
        </Link>
        <Guide />
        <SchemeButton />
      </div>
    </>
  )
}

function SchemeButton() {
  const { setColorScheme } = useMantineColorScheme()
  const dark = useComputedColorScheme('light') === 'dark'
  const name = dark ? t.frame.light : t.frame.dark
  return (
    <button type="button" className="icon" aria-label={name} title={name} onClick={() => setColorScheme(dark ? 'light' : 'dark')}>
      {dark ? <IconSun size={16} stroke={1.6} /> : <IconMoon size={16} stroke={1.6} />}
    </button>
  )
}
