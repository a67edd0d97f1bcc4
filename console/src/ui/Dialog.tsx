import { X } from "lucide-react";
import { useId, useLayoutEffect, useRef, type ReactNode } from "react";
import { Button } from "./controls";

interface Props {
  title: string;
  size?: "small" | "large";
  footer?: ReactNode;
  children: ReactNode;
  onClose(): void;
}

/** A modal dialog, open while it is rendered. The browser keeps the focus inside, and returns it afterwards. */
export function Dialog({ title, size, footer, children, onClose }: Props) {
  const ref = useRef<HTMLDialogElement>(null);
  const id = useId();
  useLayoutEffect(() => {
    const dialog = ref.current!;
    dialog.showModal();
    dialog.querySelector<HTMLElement>(".stack > input, form > .field > input, .pair input")?.focus();
    return () => dialog.close();
  }, []);
  return (
    <dialog ref={ref} className={size} aria-labelledby={id} onCancel={onClose}>
      <header>
        <h2 id={id} className="ellipsis">
          {title}
        </h2>
        <Button variant="ghost" icon={X} label="Close" onClick={onClose} />
      </header>
      <div className="stack" tabIndex={0}>
        {children}
      </div>
      {footer && <footer>{footer}</footer>}
    </dialog>
  );
}
