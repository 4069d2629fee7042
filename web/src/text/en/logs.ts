export const logs = {
  name: 'Log',
  none: 'No logs yet',
  noneHint: 'Process starts and exits appear here. You can also use the CLI:',
  cpu: 'CPU',
  waited: 'Total wait for a CPU',
  memory: 'Memory',
  disk: 'Disk',
  noMetrics: 'No metrics yet',
  noMetricsHint: 'Metrics appear a few seconds after the sandbox starts.',
  range: 'Time range',
  ranges: { '': 'Last 15 minutes', '3600': 'Last hour', '86400': 'Last day' } as Record<string, string>,
}
