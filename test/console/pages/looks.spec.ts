import { expect, test } from '@playwright/test'
import { checkAppearance } from './look.ts'
import { ada, go, collectErrors, row } from './people.ts'

test.use({ storageState: ada })

/** Maps the path of each page to a text that appears once it has loaded. */
const groups = {
  workload: {
    '': 'Physical usage',
    sandboxes: 'job=index',
    vms: 'desk',
    'vms?tab=screens&search=desk': 'desk server',
    templates: 'base',
    images: 'small',
    volumes: 'results',
    networks: 'lab',
  },
  cluster: {
    nodes: 'node1',
    'nodes/server': 'Available capacity',
    'events?search=node1': 'node1',
    'events?tab=webhooks': 'No webhooks yet',
    'audit?search=projects': 'Created project course',
    'settings?tab=cluster': 'Scheduler',
    'templates/base': 'Latest build',
  },
  access: {
    users: 'bob',
    'users/bob': 'No extra permissions.',
    projects: 'Winter',
    'projects/course': 'bob',
    'projects?tab=usage': 'Usage',
    keys: 'ci',
    settings: 'Active sessions',
  },
}

for (const [group, pages] of Object.entries(groups))
  test(`${group} pages have no accessibility violations, errors or clipped content`, async ({ page }) => {
    const errors = collectErrors(page)
    for (const [path, text] of Object.entries(pages)) {
      await go(page, path)
      await expect(page.locator('#page')).toContainText(text)
      await checkAppearance(page, path.replace(/\W/g, '-') || 'overview')
    }
    expect(errors).toEqual([])
  })

for (const [list, text, tabs] of [
  ['sandboxes', 'job=index', { Summary: '.facts', Files: '.table, .message', Logs: '[role=log]', Metrics: 'canvas', Snapshots: '.message', Timeline: '.timeline' }],
  ['vms', 'desk', { Summary: '.facts', Console: '.screen .running', Access: '.table, .message' }],
] as const)
  test(`${list}: the detail tabs and the create dialog pass the appearance checks`, async ({ page }) => {
    const errors = collectErrors(page)
    await page.goto(list)
    await row(page, text).getByRole('link').first().click()
    for (const [tab, shows] of Object.entries(tabs)) {
      await page.getByRole('link', { name: tab, exact: true }).click()
      await expect(page.locator(shows).first()).toBeVisible()
      await checkAppearance(page, `${list}-${tab.toLowerCase()}`)
    }
    await go(page, `${list}?new=one`)
    await expect(page.getByRole('dialog')).toBeVisible()
    await checkAppearance(page, `${list}-new`)
    expect(errors).toEqual([])
  })
