// Reads the server's form of geometries, extended well-known binary (EWKB) in hexadecimal digits, as GeoJSON.

import type { Geometry, Position } from "geojson";

const [HAS_Z, HAS_M, HAS_SRID] = [0x80000000, 0x40000000, 0x20000000];

/** Gives `null` for a text that is no geometry. Coordinates beyond x and y are dropped. */
export function parseGeometry(hex: string): Geometry | null {
  const bytes = new Uint8Array(hex.length >> 1).map((_, at) => parseInt(hex.slice(2 * at, 2 * at + 2), 16));
  const view = new DataView(bytes.buffer);
  let at = 0;

  function geometry(): Geometry {
    const isLittleEndian = view.getUint8(at++) === 1;
    const integer = () => view.getUint32((at += 4) - 4, isLittleEndian);
    const double = () => view.getFloat64((at += 8) - 8, isLittleEndian);
    const type = integer();
    if (type & HAS_SRID) integer();
    const point = (): Position => {
      const position = [double(), double()];
      at += (type & HAS_Z ? 8 : 0) + (type & HAS_M ? 8 : 0);
      return position;
    };
    const many = <T>(read: () => T) => {
      const items = [];
      for (let left = integer(); left > 0; left--) items.push(read());
      return items;
    };
    const parts = <T>() => many(() => (geometry() as unknown as { coordinates: T }).coordinates);
    switch (type & 0xffff) {
      case 1:
        return { type: "Point", coordinates: point().filter((n) => !Number.isNaN(n)) };
      case 2:
        return { type: "LineString", coordinates: many(point) };
      case 3:
        return { type: "Polygon", coordinates: many(() => many(point)) };
      case 4:
        return { type: "MultiPoint", coordinates: parts<Position>() };
      case 5:
        return { type: "MultiLineString", coordinates: parts<Position[]>() };
      case 6:
        return { type: "MultiPolygon", coordinates: parts<Position[][]>() };
      case 7:
        return { type: "GeometryCollection", geometries: many(geometry) };
      default:
        throw new RangeError("unknown type of geometry");
    }
  }

  try {
    return geometry();
  } catch {
    return null;
  }
}
