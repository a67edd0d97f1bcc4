// Small controls and containers that all pages use. `base.css` has their styles.

import { Check, Copy, LoaderCircle, X, type LucideIcon } from "lucide-react";
import { useState, type ComponentProps, type ReactNode } from "react";
import type { Hue } from "../shell/theme";

interface ButtonProps extends ComponentProps<"button"> {
  variant?: "primary" | "danger" | "ghost";
  icon?: LucideIcon;
  /** The name of a button that shows only its icon. */
  label?: string;
  isSmall?: boolean;
  isBusy?: boolean;
}

export function Button({
  variant,
  icon: Icon,
  label,
  isSmall,
  isBusy,
  children,
  className,
  disabled,
  ...rest
}: ButtonProps) {
  const classes = ["button", variant, isSmall && "small", !children && "icon-only", className]
    .filter(Boolean)
    .join(" ");
  return (
    <button type="button" className={classes} aria-label={label} title={label} disabled={disabled || isBusy} {...rest}>
      {isBusy ? <LoaderCircle className="spin" /> : Icon && <Icon />}
      {children}
    </button>
  );
}

/** Browsers offer the clipboard only over HTTPS and on localhost. Elsewhere there is no button. */
export function CopyButton({ text, children }: { text(): string; children: ReactNode }) {
  const [isCopied, setIsCopied] = useState(false);
  if (!navigator.clipboard) return null;
  const copy = () =>
    navigator.clipboard.writeText(text()).then(
      () => setIsCopied(true),
      () => setIsCopied(false),
    );
  return (
    <Button variant="ghost" isSmall icon={isCopied ? Check : Copy} onClick={copy} onBlur={() => setIsCopied(false)}>
      {children}
    </Button>
  );
}

interface SegmentsProps<T> {
  label: string;
  options: readonly T[];
  value: T;
  onChange(value: NoInfer<T>): void;
  icons?: Record<string, LucideIcon>;
}

/** A choice of one among a few. */
export function Segments<T extends string>({ label, options, value, onChange, icons }: SegmentsProps<T>) {
  return (
    <div className="segments" role="group" aria-label={label}>
      {options.map((option) => {
        const Icon = icons?.[option];
        return (
          <button key={option} type="button" aria-pressed={option === value} onClick={() => onChange(option)}>
            {Icon && <Icon className="wide-only" />}
            {option}
          </button>
        );
      })}
    </div>
  );
}

interface ChoiceProps {
  label: string;
  options: readonly string[];
  /** The position of the chosen option. */
  value: number;
  onChange(value: number): void;
}

/** A labelled drop-down list. */
export function Choice({ label, options, value, onChange }: ChoiceProps) {
  return (
    <label className="inline-field">
      {label}
      <select aria-label={label} value={value} onChange={(event) => onChange(Number(event.target.value))}>
        {options.map((option, at) => (
          <option key={at} value={at}>
            {option}
          </option>
        ))}
      </select>
    </label>
  );
}

export function Badge({ hue = "grey", icon: Icon, children }: { hue?: Hue; icon?: LucideIcon; children: ReactNode }) {
  return (
    <span className="badge" data-hue={hue}>
      {Icon && <Icon />}
      <span className="ellipsis">{children}</span>
    </span>
  );
}

/** A condition in force, which a click removes. */
export function Chip({ text, onRemove }: { text: string; onRemove(): void }) {
  return (
    <button type="button" className="chip" aria-label={`Remove ${text}`} onClick={onRemove}>
      <span className="ellipsis">{text}</span>
      <X />
    </button>
  );
}

/** A stacked bar. Shares are from 0 to 1. It only illustrates numbers that stand beside it. */
export function Bar({ parts }: { parts: { share: number; hue: Hue; title?: string }[] }) {
  return (
    <span className="bar" aria-hidden>
      {parts.map(
        ({ share, hue, title }, at) =>
          share > 0 && <i key={at} data-hue={hue} title={title} style={{ width: `max(2px, ${share * 100}%)` }} />,
      )}
    </span>
  );
}

export function Card({ title, aside, children }: { title: ReactNode; aside?: ReactNode; children: ReactNode }) {
  return (
    <section className="card">
      <header>
        <h2>{title}</h2>
        {aside && <div className="row push muted">{aside}</div>}
      </header>
      {children}
    </section>
  );
}

export function Figures({ figures }: { figures: Record<string, ReactNode> }) {
  return (
    <dl className="card figures">
      {Object.entries(figures).map(([name, value]) => (
        <div key={name}>
          <dt>{name}</dt>
          <dd>{value}</dd>
        </div>
      ))}
    </dl>
  );
}

export function PageHead({ title, children }: { title: string; children?: ReactNode }) {
  return (
    <div className="page-head">
      <h1>{title}</h1>
      {children}
    </div>
  );
}
