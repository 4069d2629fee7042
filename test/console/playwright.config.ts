import { defineConfig } from '@playwright/test'

export default defineConfig({
  testDir: 'pages',
  outputDir: process.env.CONSOLE_RESULTS ?? '../../bin/console-results',
  timeout: 180_000, // allows for busy hosts; a passing test takes seconds
  expect: { timeout: 45_000 },
  workers: 2,
  retries: 0, // a test that passes only on a second attempt has found a bug
  reporter: 'list',
  use: {
    baseURL: process.env.CONSOLE_URL,
    launchOptions: { executablePath: process.env.CONSOLE_CHROMIUM },
    contextOptions: { reducedMotion: 'reduce' }, // the browser draws each frame of an animation in software
    actionTimeout: 90_000,
    screenshot: 'only-on-failure',
  },
  projects: [
    { name: 'sign in', testMatch: 'setup.ts' },
    { name: 'pages', testMatch: '*.spec.ts', dependencies: ['sign in'] },
    { name: 'restart', testMatch: 'restart.ts', dependencies: ['pages'] }, // stops the server, so it must run alone
    ...(process.env.CONSOLE_CLASS ? [{ name: 'class', testMatch: 'class.ts', timeout: 900_000, dependencies: ['sign in'] }] : []),
    ...(process.env.CONSOLE_FIGURES ? [{ name: 'figures', testMatch: '*.figure.ts', workers: 1, dependencies: ['sign in'] }] : []),
  ],
})
