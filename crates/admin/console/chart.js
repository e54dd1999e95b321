// A time series chart in SVG. The pointer or the arrow keys select a sample.

import { fill, h, svg } from './dom.js';
import { clock } from './format.js';
import { card, swatch } from './widgets.js';

const HEIGHT = 184;
const MARGIN = { top: 12, right: 18, bottom: 28, left: 64 };
const MIN_LABEL_DISTANCE = 64;
const DAY_MS = 86_400_000;

// An axis function takes the largest and the smallest value. It returns the ticks, and a function from a value to a height
// from 0 to 1.

function linearAxis(max, step) {
  const ticks = Array.from({ length: Math.max(1, Math.ceil(max / step)) + 1 }, (_, index) => index * step);
  return { ticks, height: (value) => value / ticks.at(-1) };
}

function decimalAxis(max) {
  const unit = 10 ** Math.floor(Math.log10(Math.max(1, max / 4)));
  return linearAxis(max, unit * [1, 2, 5, 10].find((factor) => factor * unit >= max / 4));
}

export const byteAxis = (max) => linearAxis(max, 2 ** Math.ceil(Math.log2(Math.max(1, max / 4))));

/** Keeps small values readable next to a spike. */
export function logarithmicAxis(max) {
  const decades = Math.ceil(Math.log10(Math.max(10, max)));
  const ticks = Array.from({ length: decades + 1 }, (_, index) => 10 ** index);
  return { ticks, height: (value) => Math.log10(Math.max(1, value)) / decades };
}

/** Spans only the values, which may be negative or far from zero. */
export function rangeAxis(max, min) {
  const quarter = Math.max(max / 4 - min / 4, Math.abs(max) / 1e4, 1e-300);
  const unit = 10 ** Math.floor(Math.log10(quarter));
  const step = unit * ([1, 2, 5].find((factor) => factor * unit >= quarter) ?? 10);
  const lowest = Math.floor(min / step);
  const steps = Math.max(1, Math.ceil(max / step) - lowest);
  const ticks = Array.from({ length: steps + 1 }, (_, index) => (lowest + index) * step);
  return { ticks, height: (value) => (value / step - lowest) / steps };
}

// A time axis returns pairs of a time and its label.

function minuteTicks(startMs, endMs, width) {
  const fits = (minutes) => (minutes * 60_000 * width) / (endMs - startMs) >= MIN_LABEL_DISTANCE;
  const stepMs = ([1, 2, 5, 10, 15, 20].find(fits) ?? 30) * 60_000;
  const ticks = [];
  for (let time = Math.ceil(startMs / stepMs) * stepMs; time <= endMs; time += stepMs) ticks.push(time);
  return ticks.map((time) => [time, clock(time).slice(0, 5)]);
}

const day = (timeMs) => new Date(timeMs).toLocaleDateString('en', { year: 'numeric', month: 'short', day: 'numeric' });

/** Divides a period of any length evenly. */
function evenTicks(startMs, endMs, width) {
  const count = Math.max(1, Math.floor(width / (2 * MIN_LABEL_DISTANCE)));
  const stepMs = (endMs - startMs) / count;
  const times = Array.from({ length: count }, (_, index) => startMs + index * stepMs);
  return times.map((time) => [time, stepMs >= DAY_MS ? day(time) : clock(time)]);
}

/** Splits samples at missing values and after pauses, so that a line has a gap there. */
function segments(samples, field, maxStepMs = Infinity) {
  const runs = [[]];
  for (const sample of samples) {
    if (sample.time_ms - runs.at(-1).at(-1)?.time_ms > maxStepMs) runs.push([]);
    if (sample[field] === null) runs.push([]);
    else runs.at(-1).push(sample);
  }
  return runs.filter((run) => run.length > 0);
}

export class Chart {
  #options;
  #samples = [];
  #spanMs;
  #selectedMs = null;
  #scale;
  #picture = svg('svg', { height: HEIGHT, 'aria-hidden': 'true' });
  #cursor = svg('g');
  #legend = h('div.legend');
  #tooltip = h('div.tooltip', { role: 'status' });
  #plot;

  /** The options are `{title, format, axis, showsDates, maxStepMs, series: [{field, label, color}]}`. */
  constructor(options) {
    this.#options = options;
    const point = (event) => this.#select(this.#scale?.time(event.offsetX) ?? null);
    this.#plot = h('div.plot', {
      tabindex: 0,
      role: 'group',
      'aria-label': `${options.title} chart. The arrow keys select a sample.`,
      onpointermove: point,
      onpointerdown: point,
      onmouseleave: () => this.#select(null),
      onblur: () => this.#select(null),
      onkeydown: (event) => this.#step(event),
    }, this.#picture, this.#tooltip);
    this.element = card(options.title, this.#plot, this.#legend);
    new ResizeObserver(() => this.#draw()).observe(this.#plot);
  }

  update(samples, spanMs) {
    this.#samples = samples.filter((sample) => sample.time_ms >= samples.at(-1).time_ms - spanMs);
    this.#spanMs = spanMs;
    fill(this.#legend, this.#values(samples.at(-1)));
    this.#draw();
  }

  #values(sample) {
    const { series, format } = this.#options;
    return series.map(({ field, label, color }) => h('span', swatch(color), label, h('b', format(sample?.[field]))));
  }

  #draw() {
    const { series, format, axis = decimalAxis, showsDates } = this.#options;
    const width = this.#plot.clientWidth - MARGIN.left - MARGIN.right;
    if (width <= 0 || !this.#spanMs) return;
    const values = series.flatMap(({ field }) => this.#samples.flatMap((sample) => sample[field] ?? []));
    if (values.length === 0) {
      this.#scale = null;
      return fill(this.#picture, svg('text', { x: '50%', y: '50%' }, 'No samples in this period yet'));
    }
    const { ticks, height } = axis(Math.max(...values), Math.min(...values));
    const endMs = this.#samples.at(-1).time_ms;
    const startMs = endMs - this.#spanMs;
    const x = (time) => MARGIN.left + ((time - startMs) / this.#spanMs) * width;
    const y = (value) => MARGIN.top + (1 - height(value)) * (HEIGHT - MARGIN.top - MARGIN.bottom);
    const bottom = HEIGHT - MARGIN.bottom;
    this.#scale = { x, y, bottom, time: (offset) => startMs + ((offset - MARGIN.left) / width) * this.#spanMs };
    fill(this.#picture,
      ticks.map((value) => [
        svg('path.rule', { d: `M${MARGIN.left},${y(value)}h${width}` }),
        svg('text.value-label', { x: MARGIN.left - 8, y: y(value) + 4 }, value === 0 ? '0' : format(value)),
      ]),
      (showsDates ? evenTicks : minuteTicks)(startMs, endMs, width).map(([time, label]) => [
        svg('path.rule', { d: `M${x(time)},${bottom}v4` }),
        svg('text', { x: x(time), y: bottom + 17 }, label),
      ]),
      series.toReversed().map((one) => this.#line(one, series.length === 1)),
      this.#cursor);
    this.#select(this.#selectedMs);
  }

  #line({ field, color }, filled) {
    const { x, y, bottom } = this.#scale;
    return segments(this.#samples, field, this.#options.maxStepMs).map((run) => {
      // `h0` makes a single sample visible as a dot.
      const d = `M${run.map((sample) => `${x(sample.time_ms)},${y(sample[field])}`).join('L')}h0`;
      const area = filled && svg(`path.area.${color}`, { d: `${d}V${bottom}H${x(run[0].time_ms)}Z` });
      return [area, svg(`path.line.${color}`, { d })];
    });
  }

  #select(timeMs) {
    if (timeMs === null || !this.#scale) {
      this.#selectedMs = null;
      fill(this.#cursor);
      return fill(this.#tooltip);
    }
    const distance = (sample) => Math.abs(sample.time_ms - timeMs);
    const sample = this.#samples.reduce((best, next) => (distance(next) < distance(best) ? next : best));
    const { x, y, bottom } = this.#scale;
    const cx = x(sample.time_ms);
    const dot = ({ field, color }) =>
      sample[field] !== null && svg(`circle.${color}`, { cx, cy: y(sample[field]), r: 4 });
    fill(this.#cursor, svg('path.cursor', { d: `M${cx},${MARGIN.top}V${bottom}` }), this.#options.series.map(dot));
    const time = (this.#options.showsDates ? `${day(sample.time_ms)}, ` : '') + clock(sample.time_ms);
    if (sample.time_ms !== this.#selectedMs) fill(this.#tooltip, h('b', time), this.#values(sample));
    this.#selectedMs = sample.time_ms;
    this.#tooltip.style.left = `${cx > this.#plot.clientWidth / 2 ? cx - this.#tooltip.offsetWidth - 10 : cx + 10}px`;
  }

  #step(event) {
    const move = { ArrowLeft: -1, ArrowRight: 1, Home: -Infinity, End: Infinity }[event.key];
    if (!move || !this.#scale) return;
    event.preventDefault();
    const last = this.#samples.length - 1;
    const current = this.#samples.findIndex((sample) => sample.time_ms === this.#selectedMs);
    const next = (current < 0 ? last + 1 : current) + move;
    this.#select(this.#samples[Math.max(0, Math.min(last, next))].time_ms);
  }
}
