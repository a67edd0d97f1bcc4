// Light or dark. The style sheet has both colours of everything, and `color-scheme` chooses.

import { load, save, Store } from "../store";

export type Theme = "light" | "dark";

const system = matchMedia("(prefers-color-scheme: dark)");
const systemTheme = (): Theme => (system.matches ? "dark" : "light");

export const theme = new Store<Theme>(systemTheme());

export function applyTheme(chosen = load<Theme | null>("theme", null)) {
  document.documentElement.style.colorScheme = chosen ?? "";
  theme.set(chosen ?? systemTheme());
}

/** Returning to the system's theme follows the system again. */
export function toggleTheme() {
  const next = theme.get() === "dark" ? "light" : "dark";
  const chosen = next === systemTheme() ? null : next;
  save("theme", chosen);
  applyTheme(chosen);
}

system.addEventListener("change", () => applyTheme());

/** The present value of a colour variable of the style sheet, for drawing on a canvas. */
export function colour(name: string): string {
  const probe = document.body.appendChild(document.createElement("i"));
  probe.style.color = `var(--${name})`;
  const { color } = getComputedStyle(probe);
  probe.remove();
  return color;
}

/** Colours that tell series, cores or kinds of vertices apart. */
const HUES = ["indigo", "teal", "amber", "pink", "blue", "green", "violet", "grey"] as const;
export type Hue = (typeof HUES)[number] | "red";
export const hueAt = (index: number): Hue => HUES[index % HUES.length]!;
