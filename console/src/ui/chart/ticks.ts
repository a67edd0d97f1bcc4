// The ticks of a time axis. They are at the starts of years, months, days, hours, minutes or seconds in UTC.

const [MINUTE, HOUR, DAY] = [60, 3600, 86400];
const STEP_SECONDS = [
  0.001,
  0.01,
  0.1,
  1,
  5,
  15,
  MINUTE,
  5 * MINUTE,
  15 * MINUTE,
  HOUR,
  3 * HOUR,
  6 * HOUR,
  DAY,
  2 * DAY,
  7 * DAY,
  14 * DAY,
];
const STEP_MONTHS = [1, 2, 3, 6, 12, 24, 60, 120, 240, 600, 1200, 12_000];

function multiples(from: number, to: number, step: number) {
  const first = Math.ceil(from / step);
  return Array.from({ length: Math.floor(to / step) - first + 1 }, (_, at) => (first + at) * step);
}

/** About `countMax` ticks or fewer, for `times` in ascending order. Ticks are never closer than the closest two times. */
export function timeTicks(times: number[], countMax: number): number[] {
  if (times.length < 2) return times;
  const [from, to] = [times[0]!, times.at(-1)!];
  const gapMs = times.slice(1).reduce((least, time, at) => Math.min(least, time - times[at]!), Infinity);
  const leastSeconds = Math.max((to - from) / countMax, Math.min(gapMs, (to - from) / 2)) / 1000;
  const seconds = STEP_SECONDS.find((step) => step >= leastSeconds);
  const months = STEP_MONTHS.find((step) => step * 31 * DAY >= leastSeconds) ?? 1_200_000;
  const monthOf = (ms: number) => new Date(ms).getUTCFullYear() * 12 + new Date(ms).getUTCMonth();
  const ticks = seconds
    ? multiples(from, to, seconds * 1000)
    : multiples(monthOf(from), monthOf(to), months)
        .map((month) => new Date(0).setUTCFullYear(0, month))
        .filter((ms) => ms >= from);
  return ticks.length < 2 || times.length === 2 ? [from, to] : ticks;
}
