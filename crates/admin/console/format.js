// Formatting of numbers, sizes and times. Missing numbers are shown as a dash.

export const MISSING = '–';
const whole = new Intl.NumberFormat('en', { maximumFractionDigits: 0 });
const numeric = (format) => (value) => (value == null || !Number.isFinite(+value) ? MISSING : format(+value));
const rounded = (value) => (value >= 100 ? whole.format(value) : String(+value.toPrecision(3)));

function scaled(base, units) {
  return numeric((value) => {
    let unit = 0;
    while (value >= base ** (unit + 1) && unit < units.length - 1) unit += 1;
    return rounded(value / base ** unit) + units[unit];
  });
}

export const count = numeric(whole.format);
export const compact = scaled(1000, ['', 'k', 'M', 'G']);
export const bytes = scaled(1024, [' B', ' KiB', ' MiB', ' GiB', ' TiB']);
export const micros = scaled(1000, [' µs', ' ms', ' s']);
export const percent = numeric((fraction) => `${(fraction * 100).toFixed(1)}%`);
export const plural = (number, one, many = `${one}s`) => `${count(number)} ${+number === 1 ? one : many}`;

export const duration = numeric((seconds) => {
  const minutes = Math.floor(seconds / 60);
  const hours = Math.floor(minutes / 60);
  if (hours >= 24) return `${Math.floor(hours / 24)} d ${hours % 24} h`;
  if (hours >= 1) return `${hours} h ${minutes % 60} min`;
  return minutes >= 1 ? `${minutes} min` : `${Math.floor(seconds)} s`;
});

/** Formats the local time of day as HH:MM:SS. */
export const clock = (timeMs) => new Date(timeMs).toTimeString().slice(0, 8);

export function dateTime(unixSeconds) {
  const date = new Date(unixSeconds * 1000);
  return `${date.toLocaleDateString('en', { month: 'short', day: 'numeric' })}, ${clock(date)}`;
}
