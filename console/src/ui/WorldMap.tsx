// Shapes on the built-in outline of countries, drawn on a canvas. Coordinates that are no degrees are drawn on a plain grid.

import { useQuery } from "@tanstack/react-query";
import { geoCircle, geoMercator, geoPath, geoStream } from "d3-geo";
import type { Geometry } from "geojson";
import { useEffect, useMemo, useRef, useState, type MouseEvent } from "react";
import { feature } from "topojson-client";
import countriesUrl from "world-atlas/countries-110m.json?url";
import { colour, theme } from "../shell/theme";
import { useStore } from "../store";
import { boxAround, Viewport, type View } from "./Viewport";

export interface Shape {
  geometry: Geometry;
  label: string;
}

export interface Circle {
  longitude: number;
  latitude: number;
  kilometres: number;
}

interface Props {
  shapes: Shape[];
  circle?: Circle;
  /** A click, in degrees. */
  onPick?(longitude: number, latitude: number): void;
}

type Point = [number, number];

const KILOMETRES_PER_DEGREE = 111.195;
const LATITUDE_MAX = 85;
const mercator = geoMercator().precision(0.05);

async function fetchCountries() {
  const topology = await (await fetch(countriesUrl)).json();
  return new Path2D(geoPath(mercator).digits(3)(feature(topology, topology.objects.countries))!);
}

/** The points, lines and rings of a geometry. */
function partsOf(geometry: Geometry) {
  const parts: { points: Point[]; kind: "point" | "line" | "ring" }[] = [];
  let [isInLine, isInPolygon] = [false, false];
  geoStream(geometry, {
    point(x, y) {
      if (!Number.isFinite(x + y)) return;
      if (isInLine) parts.at(-1)!.points.push([x, y]);
      else parts.push({ points: [[x, y]], kind: "point" });
    },
    lineStart() {
      isInLine = true;
      parts.push({ points: [], kind: isInPolygon ? "ring" : "line" });
    },
    lineEnd: () => (isInLine = false),
    polygonStart: () => (isInPolygon = true),
    polygonEnd: () => (isInPolygon = false),
  });
  return parts;
}

/** Projects the shapes vertex by vertex, so the direction of a polygon's ring does not matter. */
function project(shapes: Shape[], circle?: Circle) {
  const parsed = shapes.map(({ geometry, label }) => ({ label, parts: partsOf(geometry) }));
  const isEarth = parsed.every(({ parts }) =>
    parts.every(({ points }) => points.every(([x, y]) => Math.abs(x) <= 180 && Math.abs(y) <= 90)),
  );
  const place = ([x, y]: Point): Point =>
    isEarth ? mercator([x, Math.max(-LATITUDE_MAX, Math.min(LATITUDE_MAX, y))])! : [x, -y];
  const all: Point[] = [];
  const dots: { at: Point; label: string }[] = [];
  const outlines: { line: Path2D; area: Path2D }[] = [];
  for (const { label, parts } of parsed) {
    let outline;
    for (const { points, kind } of parts) {
      const placed = points.map(place);
      placed.forEach((point) => all.push(point));
      if (kind === "point") dots.push({ at: placed[0]!, label });
      else {
        if (!outline) outlines.push((outline = { line: new Path2D(), area: new Path2D() }));
        const path = kind === "ring" ? outline.area : outline.line;
        placed.forEach((point, at) => (at ? path.lineTo(...point) : path.moveTo(...point)));
        if (kind === "ring") path.closePath();
      }
    }
  }
  const disc =
    circle &&
    geoCircle()
      .center([circle.longitude, circle.latitude])
      .radius(Math.min(179, circle.kilometres / KILOMETRES_PER_DEGREE))();
  if (disc) all.push(...geoPath(mercator).bounds(disc));
  const box = boxAround(all.length > 0 ? all : [place([-170, 70]), place([170, -50])]);
  return { isEarth, dots, outlines, box, disc: disc && new Path2D(geoPath(mercator).digits(6)(disc) ?? "") };
}

export default function WorldMap({ shapes, circle, onPick }: Props) {
  const scene = useMemo(() => project(shapes, circle), [shapes, circle]);
  return (
    <Viewport
      label="Map"
      box={scene.box}
      fitScaleMax={scene.isEarth ? (scene.dots.length > 1 || scene.outlines.length > 0 || circle ? 2000 : 12) : 1000}
    >
      {(view) => <Canvas scene={scene} view={view} onPick={onPick} />}
    </Viewport>
  );
}

function Canvas({
  scene,
  view: { transform, width, height },
  onPick,
}: { scene: ReturnType<typeof project>; view: View } & Pick<Props, "onPick">) {
  const canvas = useRef<HTMLCanvasElement>(null);
  const countries = useQuery({ queryKey: ["countries"], queryFn: fetchCountries, staleTime: "static" }).data;
  const shownTheme = useStore(theme);
  const colours = useMemo(
    () =>
      Object.fromEntries(
        ["sea", "land", "line-strong", "indigo", "green", "surface"].map((name) => [name, colour(name)]),
      ),
    [shownTheme],
  );
  const [hovered, setHovered] = useState<(typeof scene.dots)[number]>();

  useEffect(() => {
    const element = Object.assign(canvas.current!, {
      width: width * devicePixelRatio,
      height: height * devicePixelRatio,
    });
    const context = element.getContext("2d")!;
    const paint = (path: Path2D, fill: string | null, opacity: number, stroke: string) => {
      context.globalAlpha = opacity;
      context.fillStyle = colours[fill ?? stroke]!;
      if (fill) context.fill(path, "evenodd");
      context.globalAlpha = 1;
      context.strokeStyle = colours[stroke]!;
      context.stroke(path);
    };
    context.scale(devicePixelRatio, devicePixelRatio);
    context.lineJoin = "round";
    context.fillStyle = colours.sea!;
    if (scene.isEarth) context.fillRect(0, 0, width, height);
    context.save();
    context.transform(transform.k, 0, 0, transform.k, transform.x, transform.y);
    context.lineWidth = 0.7 / transform.k;
    if (scene.isEarth && countries) paint(countries, "land", 1, "line-strong");
    context.lineWidth = 1.5 / transform.k;
    if (scene.disc) paint(scene.disc, "green", 0.12, "green");
    for (const { line, area } of scene.outlines) {
      paint(area, "indigo", 0.2, "indigo");
      paint(line, null, 1, "indigo");
    }
    context.restore();
    const isDense = scene.dots.length > 500;
    Object.assign(context, {
      fillStyle: colours.indigo,
      strokeStyle: colours.surface,
      globalAlpha: isDense ? 0.6 : 1,
      lineWidth: 1.2,
    });
    for (const { at } of scene.dots) {
      context.beginPath();
      context.arc(...transform.apply(at), isDense ? 2.8 : 5, 0, 2 * Math.PI);
      context.fill();
      if (!isDense) context.stroke();
    }
  }, [scene, transform, width, height, countries, colours]);

  const pointOf = ({ nativeEvent }: MouseEvent) => transform.invert([nativeEvent.offsetX, nativeEvent.offsetY]);
  function hover(event: MouseEvent) {
    const [x, y] = pointOf(event);
    setHovered(scene.dots.findLast(({ at }) => Math.hypot(at[0] - x, at[1] - y) * transform.k < 7));
  }

  return (
    <>
      <canvas
        ref={canvas}
        role="img"
        aria-label={`${scene.dots.length} points and ${scene.outlines.length} other shapes`}
        onMouseMove={hover}
        onMouseLeave={() => setHovered(undefined)}
        onClick={(event) => scene.isEarth && onPick?.(...mercator.invert!(pointOf(event))!)}
      />
      {hovered && (
        <div
          className="map-tip ellipsis"
          style={{ left: transform.applyX(hovered.at[0]), top: transform.applyY(hovered.at[1]) }}
        >
          {hovered.label}
        </div>
      )}
    </>
  );
}
