"""Relations and overlays of small shapes in rational arithmetic. It decides where the server and PostGIS differ.

All segments are cut at all crossings. Every node, the middle of every edge and a point on each side of it are located
in both shapes. A collection counts as the union of its members.
"""

import math
import re
from fractions import Fraction

INTERIOR, BOUNDARY, EXTERIOR = range(3)
TINY = Fraction(1, 10**60)
# Whether a point is in the result, by whether it is in each operand.
OVERLAYS = {
    "ST_Intersection": lambda a, b: a and b,
    "ST_Union": lambda a, b: a or b,
    "ST_UnaryUnion": lambda a, b: a or b,
    "ST_Difference": lambda a, b: a and not b,
    "ST_SymDifference": lambda a, b: a != b,
}


def side(a, b, c):
    return (b[0] - a[0]) * (c[1] - a[1]) - (b[1] - a[1]) * (c[0] - a[0])


def is_on(a, b, c):
    return min(a, b) <= c <= max(a, b) and side(a, b, c) == 0


class Shape:
    def __init__(self, text):
        self.points, self.lines, self.polygons = [], [], []
        chain = lambda text: [tuple(Fraction(float(n)) for n in point.split()) for point in text.split(",")]
        for kind, body in re.findall(r"(POINT|LINESTRING|POLYGON)(\([^A-Z]*)", text):
            for part in body.split(")),((") if kind == "POLYGON" else [body]:
                chains = [chain(found) for found in re.findall(r"[-\d][^()]*", part)]
                if kind == "POLYGON":
                    self.polygons.append(
                        [edge for ring in chains for edge in zip(ring, ring[1:]) if edge[0] != edge[1]]
                    )
                else:
                    self.points += [points[0] for points in chains if len(set(points)) == 1]
                    self.lines += [points for points in chains if len(set(points)) > 1]
        self.line_edges = [edge for line in self.lines for edge in zip(line, line[1:]) if edge[0] != edge[1]]
        self.ring_edges = [edge for polygon in self.polygons for edge in polygon]
        self.dimension = 2 if self.polygons else 1 if self.lines else 0

    def has_area_at(self, c):
        crosses = lambda a, b: (a[1] > c[1]) != (b[1] > c[1]) and (side(a, b, c) > 0) == (b[1] > a[1])
        return any(sum(crosses(*edge) for edge in polygon) % 2 for polygon in self.polygons)

    def locate(self, c, around):
        """`around`: a point in each face that touches `c`."""
        inside = [self.has_area_at(point) for point in around]
        if any(inside):
            return INTERIOR if all(inside) else BOUNDARY
        if sum((line[0] == c) + (line[-1] == c) for line in self.lines) % 2:
            return BOUNDARY
        return INTERIOR if c in self.points or any(is_on(*edge, c) for edge in self.line_edges) else EXTERIOR


class Pair:
    def __init__(self, a, b):
        self.shapes = Shape(a), Shape(b)
        segments = {edge for shape in self.shapes for edge in shape.line_edges + shape.ring_edges}
        nodes = {c for edge in segments for c in edge} | {c for shape in self.shapes for c in shape.points}
        for a, b in segments:
            for c, d in segments:
                if (a, b) < (c, d) and side(a, b, c) * side(a, b, d) < 0 and side(c, d, a) * side(c, d, b) < 0:
                    share = side(c, d, a) / (side(c, d, a) - side(c, d, b))
                    nodes.add((a[0] + share * (b[0] - a[0]), a[1] + share * (b[1] - a[1])))
        cuts = [sorted(c for c in nodes if is_on(*segment, c)) for segment in segments]
        # Locations in both shapes: of each edge with its left and right side, and of each node.
        self.edges, around = {}, {c: [] for c in nodes}
        for a, b in {edge for points in cuts for edge in zip(points, points[1:])}:
            x, y = (a[0] + b[0]) / 2, (a[1] + b[1]) / 2
            sides = [(x - (b[1] - a[1]) * step, y + (b[0] - a[0]) * step) for step in (TINY, -TINY)]
            self.edges[a, b] = [self.locate((x, y), sides)] + [self.locate(c, [c]) for c in sides]
            around[a] += sides
            around[b] += sides
        self.nodes = {c: self.locate(c, around[c] or [c]) for c in nodes}

    def locate(self, c, around):
        return tuple(shape.locate(c, around) for shape in self.shapes)

    def matrix(self):
        cells = {both: "0" for both in self.nodes.values()} | {own: "1" for own, _, _ in self.edges.values()}
        cells |= {both: "2" for _, *sides in self.edges.values() for both in sides} | {(EXTERIOR, EXTERIOR): "2"}
        return "".join(cells.get((row, column), "F") for row in range(3) for column in range(3))

    def holds(self, function):
        """None for a function that is no relation."""
        a, b = (shape.dimension for shape in self.shapes)
        meets = ["T********", "*T*******", "***T*****", "****T****"]
        patterns = {
            "ST_Intersects": meets,
            "ST_Disjoint": ["FF*FF****"],
            "ST_Contains": ["T*****FF*"],
            "ST_Within": ["T*F**F***"],
            "ST_ContainsProperly": ["T**FF*FF*"],
            "ST_Covers": [pattern[:6] + "FF*" for pattern in meets],
            "ST_CoveredBy": [f"{pattern[:2]}F{pattern[3:5]}F***" for pattern in meets],
            "ST_Equals": ["T*F**FFF*"],
            "ST_Touches": ["F" + pattern[1:] for pattern in meets[1:]],
            "ST_Crosses": ["T*T******"] if a < b else ["T*****T**"] if a > b else ["0********"] * (a == 1),
            "ST_Overlaps": ["1*T***T**" if a == 1 else "T*T***T**"] * (a == b),
            "ST_Relate(a, b, 'T*T***T**')": ["T*T***T**"],
        }.get(function)
        fits = lambda pattern: re.fullmatch(pattern.replace("*", ".").replace("T", "[012]"), self.matrix())
        return None if patterns is None else any(map(fits, patterns))

    def measures(self, function):
        """Of an overlay: the area, the length of its lines, its perimeter, and the number of its points."""
        area = length = perimeter = 0
        has = lambda both: OVERLAYS[function](both[0] != EXTERIOR, both[1] != EXTERIOR)
        ends = {c for edge in self.edges for c in edge}
        is_in_area = lambda c: c not in ends and OVERLAYS[function](*(shape.has_area_at(c) for shape in self.shapes))
        points = {c for c, both in self.nodes.items() if has(both) and not is_in_area(c)}
        for (a, b), locations in self.edges.items():
            own, left, right = map(has, locations)
            points -= {a, b} if own or left or right else set()
            area += (left - right) * side((0, 0), a, b) / 2
            perimeter += math.dist(a, b) * (left != right)
            length += math.dist(a, b) * (own and not left and not right)
        return float(area), length, perimeter, len(points)
