import { type RefObject, useEffect, useRef } from 'react'
import uPlot from 'uplot'
import 'uplot/dist/uPlot.min.css'
import '../styles/chart.css'

type Props = {
  name: string
  /** Unix timestamps, in seconds. */
  times: number[]
  values: (number | null)[]
  /** The resource limit, if any. The y axis extends at least this far. */
  limit?: number
  format: (value: number) => string
  /** Use powers of two for the y-axis ticks. */
  binary?: boolean
}

const css = (name: string) => getComputedStyle(document.documentElement).getPropertyValue(name).trim()

/** Resolves a CSS color variable to a value that a canvas accepts. */
export function resolveColor(name: string): string {
  const probe = document.createElement('span')
  probe.style.color = `var(${name})`
  document.body.append(probe)
  const value = getComputedStyle(probe).color
  probe.remove()
  return value
}

/** Formats x-axis ticks in local time, or as dates if they are days apart. */
function hours(_: uPlot, all: number[]) {
  if ((all[1] ?? 0) - (all[0] ?? 0) >= 23 * 3600)
    return all.map(at => new Date(at * 1000).toLocaleDateString(undefined, { day: 'numeric', month: 'short' }))
  const second = all.some(at => at % 60) ? '2-digit' : undefined
  return all.map(at =>
    new Date(at * 1000).toLocaleTimeString(undefined, { hour: '2-digit', minute: '2-digit', second, hour12: false }),
  )
}

/** Spans at least a minute, so that the first samples get a meaningful axis. */
function timeRange(times: ArrayLike<number>): [number, number] {
  const last = times[times.length - 1] ?? 0
  return [Math.min(times[0] ?? 0, last - 60), last]
}

const steps = Array.from({ length: 50 }, (_, at) => 2 ** at)

/** Returns a time axis and a value axis in the current theme's colors. */
export function axes(format: (value: number) => string, binary?: boolean): uPlot.Axis[] {
  const [soft, line] = [resolveColor('--soft'), resolveColor('--line')]
  const axis = { stroke: soft, grid: { stroke: line, width: 1 }, ticks: { show: false }, font: `11px ${css('--text-font')}` }
  return [
    { ...axis, size: 28, space: 70, values: hours },
    { ...axis, size: 62, incrs: binary ? steps : undefined, values: (_, all) => all.map(format) },
  ]
}

/** Draws a plot, and adapts it to the theme and to the box's width until the returned function is called. */
export function mountPlot(box: HTMLElement, plot: RefObject<uPlot | null>, create: () => uPlot): () => void {
  const draw = () => {
    plot.current?.destroy()
    plot.current = create()
  }
  draw()
  const scheme = new MutationObserver(draw)
  scheme.observe(document.documentElement, { attributeFilter: ['data-mantine-color-scheme'] })
  const size = new ResizeObserver(() => plot.current?.setSize({ width: box.clientWidth, height: plot.current.height }))
  size.observe(box)
  return () => {
    scheme.disconnect()
    size.disconnect()
    plot.current?.destroy()
    plot.current = null
  }
}

/** A line chart of one metric over time. */
export function Chart({ name, times, values, limit, format, binary }: Props) {
  const container = useRef<HTMLDivElement>(null)
  const plot = useRef<uPlot>(null)
  const latest = useRef({ times, values })
  latest.current = { times, values }

  useEffect(() => {
    const box = container.current
    if (!box) return
    const draw = () => {
      const ink = resolveColor('--accent')
      const { times, values } = latest.current
      return new uPlot(
        {
          width: box.clientWidth,
          height: 160,
          legend: { show: false },
          cursor: { y: false, points: { size: 6 } },
          scales: {
            x: { range: self => timeRange(self.data[0]) },
            y: { range: (_, __, max) => [0, Math.max(limit ?? 0, max * 1.1, Number.MIN_VALUE)] },
          },
          series: [
            {},
            {
              stroke: ink,
              width: 1.5,
              fill: ink.replace('rgb(', 'rgba(').replace(')', ', 0.1)'),
              points: { show: self => self.data[0].length === 1 },
            },
          ],
          axes: axes(format, binary),
          hooks: { setCursor: [self => showCursorValue(self, box, format)] },
        },
        [times, values],
        box,
      )
    }
    return mountPlot(box, plot, draw)
  }, [limit, format, binary])

  useEffect(() => plot.current?.setData([times, values]), [times, values])
  const last = values.findLast(item => item !== null)
  return (
    <figure className="chart">
      <figcaption>
        <span>{name}</span>
        <output className="soft" data-last={last == null ? '' : format(last)}>
          {last == null ? '' : format(last)}
        </output>
      </figcaption>
      <div ref={container} />
    </figure>
  )
}

/** Shows the value under the pointer in the chart's caption. */
function showCursorValue(plot: uPlot, box: HTMLElement, format: (value: number) => string) {
  const out = box.parentElement?.querySelector('output')
  if (!out) return
  const at = plot.cursor.idx
  const value = at == null ? undefined : plot.data[1]?.[at]
  const when = at == null ? undefined : plot.data[0][at]
  out.textContent =
    value == null || when == null
      ? (out.dataset.last ?? '')
      : `${format(value)} · ${new Date(when * 1000).toLocaleTimeString(undefined, { hour12: false })}`
}
