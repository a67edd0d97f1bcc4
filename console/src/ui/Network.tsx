// Vertices and edges in a force-directed layout. The layout is computed at once, and vertices that are known start where they were.

import { forceCollide, forceLink, forceManyBody, forceSimulation, forceX, forceY } from "d3-force";
import { useId, useMemo, useReducer, useState, type PointerEvent } from "react";
import { cut } from "../format";
import type { Hue } from "../shell/theme";
import { boxAround, Viewport, type View } from "./Viewport";

export interface Vertex {
  id: string;
  label: string;
  hue: Hue;
  isFilled: boolean;
}

export interface Edge {
  source: string;
  target: string;
  label?: string;
}

interface Props {
  vertices: Vertex[];
  edges: Edge[];
  selected?: string;
  onSelect?(id: string): void;
  /** Enter or a double click. */
  onOpen?(id: string): void;
}

interface Position {
  x: number;
  y: number;
}

const RADIUS = 7;
/** Of a label, on average. */
const CHARACTER_WIDTH = 6.6;
const LINE_HEIGHT = 16;

/** Half the width of a label. */
const reachOf = (label: string) => (cut(label, 20).length * CHARACTER_WIDTH) / 2;

function layOut(vertices: Vertex[], edges: Edge[], positions: Map<string, Position>) {
  const nodes = vertices.map(({ id, label }, at) => {
    const edge = edges.find(
      ({ source, target }) => (source === id && positions.has(target)) || (target === id && positions.has(source)),
    );
    const neighbour = edge && positions.get(edge.source === id ? edge.target : edge.source);
    // Multiples of the golden angle spread new vertices evenly around their neighbour.
    const near = neighbour && { x: neighbour.x + 40 * Math.cos(at * 2.4), y: neighbour.y + 40 * Math.sin(at * 2.4) };
    return { id, reach: reachOf(label), x: NaN, y: NaN, ...(positions.get(id) ?? near) };
  });
  const links = edges.map(({ source, target }) => ({ source, target }));
  forceSimulation(nodes)
    .force(
      "link",
      forceLink<(typeof nodes)[number], Edge>(links)
        .id(({ id }) => id)
        .distance(90),
    )
    .force("charge", forceManyBody().strength(-320))
    .force(
      "collide",
      forceCollide<(typeof nodes)[number]>(({ reach }) =>
        vertices.length > 100 ? 30 : Math.max(34, reach),
      ).iterations(3),
    )
    .force("x", forceX().strength(0.03))
    .force("y", forceY().strength(0.07))
    .stop()
    .tick(vertices.length > 200 ? 100 : 240);
  positions.clear();
  nodes.forEach(({ id, x, y }) => positions.set(id, { x, y }));
  return boxAround(
    nodes.flatMap(
      ({ x, y, reach }) =>
        [
          [x - reach, y - 10],
          [x + reach, y + 24],
        ] as const,
    ),
  );
}

/** Labels keep their size when the picture shrinks. This chooses those that do not overlap, the earlier vertices first. */
function labelled(vertices: Vertex[], positions: Map<string, Position>, { transform, width }: View): Set<string> {
  const placed: (Position & { id: string; reach: number })[] = [];
  for (const { id, label } of vertices) {
    const [x, y] = transform.apply([positions.get(id)!.x, positions.get(id)!.y]);
    const reach = reachOf(label);
    const isFree = placed.every(
      (other) => Math.abs(other.x - x) > other.reach + reach || Math.abs(other.y - y) > LINE_HEIGHT,
    );
    if (placed.length === 0 || (isFree && x > reach && x < width - reach)) placed.push({ id, x, y, reach });
  }
  return new Set(placed.map(({ id }) => id));
}

export default function Network({ vertices, edges, selected, onSelect, onOpen }: Props) {
  const arrow = useId();
  const [positions] = useState(() => new Map<string, Position>());
  const [, repaint] = useReducer((n: number) => n + 1, 0);
  const box = useMemo(() => layOut(vertices, edges, positions), [vertices, edges, positions]);

  function drag(event: PointerEvent<SVGGElement>, id: string, scale: number) {
    const [element, start] = [event.currentTarget, positions.get(id)!];
    element.setPointerCapture(event.pointerId);
    element.onpointermove = ({ clientX, clientY }) => {
      positions.set(id, {
        x: start.x + (clientX - event.clientX) / scale,
        y: start.y + (clientY - event.clientY) / scale,
      });
      repaint();
    };
    element.onlostpointercapture = () => (element.onpointermove = null);
  }

  return (
    <Viewport label="Graph" box={box} fitScaleMax={1.3}>
      {(view) => {
        const { transform } = view;
        const weight = ({ id, isFilled }: Vertex) => (id === selected ? 2 : Number(isFilled));
        const labels = labelled(
          vertices.toSorted((a, b) => weight(b) - weight(a)),
          positions,
          view,
        );
        return (
          <svg className="network">
            <marker
              id={arrow}
              viewBox="0 0 8 8"
              refX={8 + RADIUS + 2}
              refY={4}
              markerWidth={8}
              markerHeight={8}
              markerUnits="userSpaceOnUse"
              orient="auto"
            >
              <path d="M0 1 8 4 0 7z" />
            </marker>
            <g transform={transform.toString()}>
              {edges.map(({ source, target, label }, at) => {
                const [from, to] = [positions.get(source)!, positions.get(target)!];
                return (
                  <line
                    key={at}
                    x1={from.x}
                    y1={from.y}
                    x2={to.x}
                    y2={to.y}
                    markerEnd={`url(#${arrow})`}
                    data-near={source === selected || target === selected || undefined}
                  >
                    {label && <title>{label}</title>}
                  </line>
                );
              })}
              {vertices.map(({ id, label, hue, isFilled }) => (
                <g
                  key={id}
                  transform={`translate(${positions.get(id)!.x} ${positions.get(id)!.y})`}
                  role="button"
                  tabIndex={0}
                  aria-label={cut(label, 20) || "(empty)"}
                  aria-pressed={id === selected}
                  data-draggable
                  data-hue={hue}
                  data-filled={isFilled || undefined}
                  onPointerDown={(event) => drag(event, id, transform.k)}
                  onFocus={() => onSelect?.(id)}
                  onClick={() => onSelect?.(id)}
                  onDoubleClick={() => onOpen?.(id)}
                  onKeyDown={({ key }) => (key === "Enter" || key === " ") && onOpen?.(id)}
                >
                  <circle className="halo" r={RADIUS + 7} />
                  <circle r={RADIUS} />
                  {labels.has(id) && (
                    <text y={14} transform={`translate(0 ${RADIUS}) scale(${1 / transform.k})`}>
                      {cut(label, 20)}
                    </text>
                  )}
                </g>
              ))}
            </g>
          </svg>
        );
      }}
    </Viewport>
  );
}
