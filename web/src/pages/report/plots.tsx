import { memo, useEffect, useRef, useState } from 'react'
import uPlot from 'uplot'
import type { Schema } from '../../api/client'
import { axes, mountPlot, resolveColor } from '../../parts/chart'
import { size, span } from '../../parts/format'
import { Panel } from '../../parts/page'
import { t } from '../../text'

/** Each mark has its own color and shape. path is an SVG path around a value's position, and also the legend's symbol. */
const marks = {
  bar: { color: '--edge', path: 'M-2-4h4v8h-4zM0-4v8' },
  line: { color: '--accent', path: 'M-5 0h10' },
  dot: { color: '--accent', path: 'M-2 0a2 2 0 1 0 4 0a2 2 0 1 0-4 0' },
  limit: { color: '--soft', path: 'M-4 0h8' },
  cross: { color: '--failed', path: 'M-4-4l8 8m0-8l-8 8' },
}

type Series = { name: string; mark: keyof typeof marks; values: (number | null)[] }

function seriesOptions({ mark, values }: Series): uPlot.Series {
  const stroke = resolveColor(marks[mark].color)
  const common = { stroke, width: mark === 'cross' ? 2 : 1.5, points: { show: mark === 'line' && values.length === 1 } }
  if (mark === 'line') return common
  if (mark === 'bar') return { ...common, width: 0, fill: stroke, paths: uPlot.paths.bars?.({ size: [0.8, 24] }) }
  const paths = (plot: uPlot) => {
    const [all, one] = [new Path2D(), new Path2D(marks[mark].path)]
    values.forEach((value, at) => {
      if (value === null) return
      const [x, y] = [plot.valToPos(plot.data[0][at] ?? 0, 'x', true), plot.valToPos(value, 'y', true)]
      if (mark === 'limit' && value === values[at - 1]) all.lineTo(x, y)
      all.addPath(one, { a: uPlot.pxRatio, d: uPlot.pxRatio, e: x, f: y })
    })
    return { stroke: all, flags: 0 } // unclipped, for the marks on an axis
  }
  return { ...common, paths }
}

type Props = {
  name: string
  times: string[]
  series: Series[]
  format: (value: number) => string
  /** The seconds before the first value and after the last. */
  margin: number
  ids?: string[]
}

/** Plots several series over time. The legend shows the values under the pointer. */
const Plot = memo(({ name, times, series, format, margin, ids }: Props) => {
  const container = useRef<HTMLDivElement>(null)
  const plot = useRef<uPlot>(null)
  const [at, setAt] = useState(-1)
  useEffect(() => {
    const box = container.current
    if (!box) return
    const seconds = times.map(time => Date.parse(time) / 1000)
    const options = (): uPlot.Options => ({
      width: box.clientWidth,
      height: 170,
      legend: { show: false },
      cursor: { y: false, points: { show: false }, drag: { x: false } },
      scales: {
        x: { range: [(seconds[0] ?? 0) - margin, (seconds.at(-1) ?? 0) + margin] },
        y: { range: (_, __, max) => [0, Math.max(1, max * 1.1)] },
      },
      series: [{}, ...series.map(seriesOptions)],
      axes: axes(format, true),
      hooks: { setCursor: [self => setAt(self.cursor.idx ?? -1)] },
    })
    return mountPlot(box, plot, () => new uPlot(options(), [seconds, ...series.map(one => one.values)], box))
  }, [times, series, format, margin])
  return (
    <figure className="chart panel">
      <figcaption>
        <span>{name}</span>
        <code className="soft cut">{ids?.[at]}</code>
      </figcaption>
      <div ref={container} role="img" aria-label={name} />
      <ul className="legend soft small">
        {series.map(({ name, mark, values }) => (
          <li key={name}>
            <svg viewBox="-6 -6 12 12" style={{ stroke: `var(${marks[mark].color})` }} aria-hidden="true">
              <path d={marks[mark].path} />
            </svg>
            {values[at] == null ? name : `${name}: ${format(values[at])}`}
          </li>
        ))}
      </ul>
    </figure>
  )
})

export const Plots = memo(({ of: { timeline, memory, step_seconds: step } }: { of: Schema<'Report'> }) => (
  <>
    <Plot
      name={t.report.timeline}
      times={timeline.map(one => one.time)}
      format={count => count.toLocaleString()}
      margin={Math.max(step, 3)}
      series={[
        { name: t.report.started(span(step)), mark: 'bar', values: timeline.map(one => one.started) },
        { name: t.report.atOnce, mark: 'line', values: timeline.map(one => one.peak) },
        { name: t.report.disturbed, mark: 'cross', values: timeline.map(one => one.disturbed || null) },
      ]}
    />
    {memory.length === 0 ? (
      <Panel title={t.report.memory}>
        <p className="soft">{t.report.unmeasured}</p>
      </Panel>
    ) : (
      <Plot
        name={t.report.memory}
        times={memory.map(one => one.started_at)}
        ids={memory.map(one => one.id)}
        format={size}
        margin={Math.max(step, 3)}
        series={[
          { name: t.report.limit, mark: 'limit', values: memory.map(one => one.limit_bytes) },
          { name: t.report.undisturbedMark, mark: 'dot', values: memory.map(one => (one.disturbed ? null : one.peak_bytes)) },
          { name: t.report.disturbed, mark: 'cross', values: memory.map(one => (one.disturbed ? one.peak_bytes : null)) },
        ]}
      />
    )}
  </>
))
