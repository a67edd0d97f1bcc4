// A surface that pans and zooms, by pointer, buttons or keyboard. The map, the graph and the diagram draw on it.

import { select } from "d3-selection";
import { zoom, zoomIdentity, type ZoomTransform } from "d3-zoom";
import { Maximize, Minus, Plus } from "lucide-react";
import { useLayoutEffect, useMemo, useRef, useState, type KeyboardEvent, type ReactNode } from "react";
import { Button } from "./controls";
import "./viewport.css";

/** Left, top, right and bottom, in the coordinates of the drawing. */
export type Box = [number, number, number, number];

export function boxAround(points: Iterable<readonly [number, number]>): Box {
  const box: Box = [Infinity, Infinity, -Infinity, -Infinity];
  for (const [x, y] of points)
    box.splice(0, 4, Math.min(box[0], x), Math.min(box[1], y), Math.max(box[2], x), Math.max(box[3], y));
  return box[0] <= box[2] ? box : [0, 0, 0, 0];
}

export interface View {
  transform: ZoomTransform;
  width: number;
  height: number;
}

interface Props {
  label: string;
  /** What is brought into view, at first and whenever it changes. */
  box: Box;
  /** The largest scale at which it is. */
  fitScaleMax: number;
  children(view: View): ReactNode;
}

const MARGIN = 28;
const STEP = 60;

export function Viewport({ label, box: [left, top, right, bottom], fitScaleMax, children }: Props) {
  const surface = useRef<HTMLDivElement>(null);
  const [{ width, height }, setSize] = useState({ width: 0, height: 0 });
  const [transform, setTransform] = useState(zoomIdentity);
  const behaviour = useMemo(
    () =>
      zoom<HTMLDivElement, unknown>()
        .filter((event) => !event.button && (event.type === "wheel" || !event.target.closest("[data-draggable]")))
        .on("zoom", (event) => setTransform(event.transform)),
    [],
  );
  const target = () => select(surface.current!);

  useLayoutEffect(() => {
    target().call(behaviour).on("dblclick.zoom", null);
    const observer = new ResizeObserver(([entry]) => setSize(entry!.contentRect));
    observer.observe(surface.current!);
    return () => observer.disconnect();
  }, [behaviour]);

  function fit() {
    if (width <= 2 * MARGIN || height <= 2 * MARGIN) return;
    const scale = Math.min(fitScaleMax, (width - 2 * MARGIN) / (right - left), (height - 2 * MARGIN) / (bottom - top));
    behaviour.scaleExtent([Math.min(scale / 4, 0.25), scale * 2000]);
    behaviour.transform(
      target(),
      zoomIdentity
        .translate(width / 2, height / 2)
        .scale(scale)
        .translate(-(left + right) / 2, -(top + bottom) / 2),
    );
  }
  useLayoutEffect(fit, [left, top, right, bottom, width, height]);

  const scaleBy = (factor: number) => behaviour.scaleBy(target(), factor);
  const moveBy = (x: number, y: number) => behaviour.translateBy(target(), x / transform.k, y / transform.k);

  function onKeyDown(event: KeyboardEvent) {
    const actions: Record<string, () => void> = {
      ArrowLeft: () => moveBy(STEP, 0),
      ArrowRight: () => moveBy(-STEP, 0),
      ArrowUp: () => moveBy(0, STEP),
      ArrowDown: () => moveBy(0, -STEP),
      "+": () => scaleBy(1.5),
      "-": () => scaleBy(1 / 1.5),
      "0": fit,
    };
    const action = event.ctrlKey || event.metaKey || event.altKey ? undefined : actions[event.key];
    if (action) event.preventDefault();
    action?.();
  }

  return (
    <div className="viewport">
      <div
        ref={surface}
        className="viewport-surface"
        role="group"
        aria-label={label}
        tabIndex={0}
        onKeyDown={onKeyDown}
      >
        {width > 0 && children({ transform, width, height })}
      </div>
      <div className="viewport-buttons">
        <Button variant="ghost" icon={Plus} label="Zoom in" onClick={() => scaleBy(1.5)} />
        <Button variant="ghost" icon={Minus} label="Zoom out" onClick={() => scaleBy(1 / 1.5)} />
        <Button variant="ghost" icon={Maximize} label="Show all" onClick={fit} />
      </div>
    </div>
  );
}
