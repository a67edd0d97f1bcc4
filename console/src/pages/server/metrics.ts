// Readings of `/v1/metrics`, and the figures that are computed from them.

import { request } from "../../api/http";
import { sum } from "../../format";

export interface Reading {
  seconds: number;
  samples: { name: string; labels: Record<string, string>; value: number }[];
}

export async function read(): Promise<Reading> {
  const text = await (await request("/v1/metrics")).text();
  const samples = [...text.matchAll(/^ndb_(\w+)(?:\{(.*)\})? (\S+)$/gm)].map(([, name, labels = "", value]) => ({
    name: name!,
    labels: Object.fromEntries([...labels.matchAll(/(\w+)="([^"]*)"/g)].map(([, key, text]) => [key, text])),
    value: Number(value),
  }));
  return { seconds: Date.now() / 1000, samples };
}

export const select = ({ samples }: Reading, name: string, labels: Record<string, string> = {}) =>
  samples.filter(
    (sample) => sample.name === name && Object.entries(labels).every(([key, text]) => sample.labels[key] === text),
  );
export const total = (...selection: Parameters<typeof select>) => sum(select(...selection).map(({ value }) => value));

export const rates = (readings: Reading[], of: (reading: Reading) => number) =>
  readings
    .slice(1)
    .map((reading, at) => Math.max(0, of(reading) - of(readings[at]!)) / (reading.seconds - readings[at]!.seconds));

/** The durations that a histogram has recorded after the reading `since`, or after the server's start. */
export function durations(now: Reading, since: Reading | undefined, name: string) {
  const grown = (series: string, labels = {}) =>
    total(now, series, labels) - (since ? total(since, series, labels) : 0);
  const bounds = new Set(select(now, `${name}_bucket`).map(({ labels }) => labels.le!));
  bounds.delete("+Inf");
  const events = Math.max(0, grown(`${name}_count`));
  /** Interpolates within a bucket, as Prometheus does. */
  function quantileMs(share: number) {
    let [lower, below] = [0, 0];
    for (const le of bounds) {
      const [upper, upTo] = [Number(le) * 1000, grown(`${name}_bucket`, { le })];
      if (upTo >= share * events) return lower + ((upper - lower) * (share * events - below)) / (upTo - below);
      [lower, below] = [upper, upTo];
    }
    return lower;
  }
  return { events, quantileMs };
}
