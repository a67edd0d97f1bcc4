// Numbers, sizes and times for people.

const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const short = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });

export const count = (n: number | bigint) => whole.format(n);

/** Three significant digits. */
export const rounded = (n: number) => short.format(n);

export const plural = (n: number, one: string, many = `${one}s`) => `${count(n)} ${n === 1 ? one : many}`;

export const percent = (share: number) => (share > 0 && share < 0.0001 ? "<0.01%" : `${short.format(share * 100)}%`);

export function duration(ms: number): string {
  if (ms === 0) return "0 ms";
  if (ms < 1) return `${short.format(ms * 1000)} µs`;
  if (ms < 1000) return `${short.format(ms)} ms`;
  if (ms < 120e3) return `${short.format(ms / 1e3)} s`;
  if (ms < 7200e3) return `${Math.round(ms / 60e3)} min`;
  return ms < 172800e3 ? `${Math.round(ms / 3600e3)} h` : `${Math.round(ms / 86400e3)} days`;
}

export function bytes(n: number): string {
  // From 999.5 kB on, three digits round up to 1,000, which is shown as "1 MB".
  const power = Math.min(4, Math.max(0, Math.floor(Math.log10(n / 0.9995) / 3)));
  return `${short.format(n / 1000 ** power)} ${["B", "kB", "MB", "GB", "TB"][power]}`;
}

/** Milliseconds since 1970 of a date or timestamp in the server's text form; NaN for anything else. */
export function parseTime(text: string): number {
  const [, day, time = "00:00:00", hours = "+00", minutes = ":00"] =
    /^(\d{4}-\d\d-\d\d)(?:[ T]([\d:.]+))?([+-]\d\d)?(:\d\d)?$/.exec(text) ?? [];
  return day ? Date.parse(`${day}T${time}${hours}${minutes}`) : NaN;
}

/** A moment in the browser's time zone. The date is left out if it is today. */
export function moment(time: number | string): string {
  const date = new Date(typeof time === "string" ? parseTime(time) : time);
  if (Number.isNaN(date.getTime())) return String(time);
  const isToday = date.toDateString() === new Date().toDateString();
  return date.toLocaleString("en", {
    dateStyle: isToday ? undefined : "medium",
    timeStyle: "medium",
    hourCycle: "h23",
  });
}

export const cut = (text: string, lengthMax: number) =>
  text.length > lengthMax ? `${text.slice(0, lengthMax - 1)}…` : text;

export const sum = (numbers: number[]) => numbers.reduce((a, b) => a + b, 0);
