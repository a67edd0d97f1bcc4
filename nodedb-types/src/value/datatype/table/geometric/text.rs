//! The text forms of the geometric types. Most parentheses are optional in the input.

use super::{BOX, CIRCLE, Circle, LINE, LSEG, Line, PATH, POINT, Path, Point, Rectangle, Shape};
use crate::budget;
use crate::datatype::DataType;
use crate::failure::{Failure, Result};
use crate::sqlstate::SqlState;
use crate::value::Value;

struct Reader<'a> {
    of: DataType,
    text: &'a str,
    /// What is left to read. It does not begin with a blank.
    rest: &'a str,
}

fn trimmed(text: &str) -> &str {
    text.trim_start_matches([' ', '\t', '\n', '\r', '\x0b', '\x0c'])
}

impl Reader<'_> {
    fn bad(&self) -> Failure {
        let (name, text) = (self.of.definition().name, self.text);
        let message = format!("invalid input syntax for type {name}: \"{text}\"");
        Failure::new(SqlState::InvalidTextRepresentation, message)
    }

    fn require(&self, holds: bool) -> Result<()> {
        holds.then_some(()).ok_or_else(|| self.bad())
    }

    fn eat(&mut self, wanted: char) -> bool {
        let rest = self.rest.strip_prefix(wanted);
        self.rest = rest.map_or(self.rest, trimmed);
        rest.is_some()
    }

    fn expect(&mut self, wanted: char) -> Result<()> {
        let is_there = self.eat(wanted);
        self.require(is_there)
    }

    fn number(&mut self) -> Result<f64> {
        let is_of_number = |c: char| c.is_ascii_alphanumeric() || matches!(c, '+' | '-' | '.');
        let rest = self.rest.trim_start_matches(is_of_number);
        let digits = &self.rest[..self.rest.len() - rest.len()];
        self.rest = trimmed(rest);
        match crate::text::parse(digits, &DataType::Float8) {
            Ok(Value::Float8(number)) => Ok(number),
            Err(failure) if failure.code() == SqlState::NumericOutOfRange => Err(failure),
            _ => Err(self.bad()),
        }
    }

    fn number_before(&mut self, end: char) -> Result<f64> {
        let number = self.number()?;
        self.expect(end).map(|()| number)
    }

    fn point(&mut self) -> Result<Point> {
        let is_enclosed = self.eat('(');
        let point = Point::new(self.number_before(',')?, self.number()?);
        if is_enclosed {
            self.expect(')')?;
        }
        Ok(point)
    }

    /// Skips a parenthesis that is followed by another.
    fn eat_outer(&mut self) -> bool {
        let inner = self.rest.strip_prefix('(').map(trimmed);
        inner.is_some_and(|inner| inner.starts_with('(')) && self.eat('(')
    }

    /// Skips a parenthesis if no other opens after it.
    fn eat_only(&mut self) -> bool {
        self.rest.rfind('(') == Some(0) && self.eat('(')
    }

    /// Reads a list of points, and returns whether it is in square brackets.
    fn points(&mut self, count: usize) -> Result<(Vec<Point>, bool)> {
        let is_open = matches!(self.of, LSEG | LINE | PATH) && self.eat('[');
        let is_enclosed = is_open || self.eat_outer() || self.eat_only();
        let mut points = Vec::new();
        for _ in 0..count {
            points.push(self.point()?);
            self.eat(',');
        }
        if is_enclosed && !(is_open && self.eat(']')) {
            self.expect(')')?;
        }
        Ok((points, is_open))
    }

    fn two_points(&mut self) -> Result<[Point; 2]> {
        self.points(2).map(|(points, _)| [points[0], points[1]])
    }

    fn all_points(&mut self) -> Result<(Vec<Point>, bool)> {
        let numbers = self.text.split(',').count();
        self.require(numbers.is_multiple_of(2))?;
        self.points(numbers / 2)
    }

    fn line(&mut self) -> Result<Line> {
        let code = SqlState::InvalidTextRepresentation;
        if !self.eat('{') {
            let [p, q] = self.two_points()?;
            self.require(self.rest.is_empty())?;
            return Line::through(p, q, code);
        }
        let (a, b) = (self.number_before(',')?, self.number_before(',')?);
        let c = self.number_before('}')?;
        Line { a, b, c }.checked(code)
    }

    fn circle(&mut self) -> Result<Circle> {
        let is_enclosed = self.eat('<') || self.eat_outer();
        let center = self.point()?;
        self.eat(',');
        let radius = self.number()?;
        self.require(radius >= 0.0 || radius.is_nan())?;
        if is_enclosed && !self.eat('>') {
            self.expect(')')?;
        }
        Ok(Circle { center, radius })
    }
}

pub(super) fn parse(of: DataType, text: &str) -> Result<Shape> {
    let rest = trimmed(text);
    let mut reader = Reader { of, text, rest };
    let shape = match of {
        POINT => Shape::Point(reader.point()?),
        LINE => Shape::Line(reader.line()?),
        LSEG => Shape::Segment(reader.two_points()?),
        BOX => Shape::Box(reader.two_points().map(|[p, q]| Rectangle::between(p, q))?),
        CIRCLE => Shape::Circle(reader.circle()?),
        PATH => {
            let (points, is_open) = reader.all_points()?;
            Shape::Path(Path {
                points,
                is_closed: !is_open,
            })
        }
        _ => Shape::Polygon(reader.all_points()?.0),
    };
    reader.require(reader.rest.is_empty()).map(|()| shape)
}

/// Appends the text form of a shape. `number` appends a coordinate.
pub(crate) fn write(shape: &Shape, out: &mut String, number: impl Fn(f64, &mut String)) {
    let mut list = |open: &str, points: &[Point], numbers: &[f64], close: &str| {
        out.push_str(open);
        for (at, point) in budget::ticking(points).enumerate() {
            out.push_str(if at > 0 { ",(" } else { "(" });
            number(point.x, out);
            out.push(',');
            number(point.y, out);
            out.push(')');
        }
        for (at, own) in numbers.iter().enumerate() {
            out.push_str(if at + points.len() > 0 { "," } else { "" });
            number(*own, out);
        }
        out.push_str(close);
    };
    match shape {
        Shape::Point(point) => list("", &[*point], &[], ""),
        Shape::Line(line) => list("{", &[], &[line.a, line.b, line.c], "}"),
        Shape::Segment(ends) => list("[", &ends[..], &[], "]"),
        Shape::Box(own) => list("", &[own.high, own.low], &[], ""),
        Shape::Path(path) if !path.is_closed => list("[", &path.points[..], &[], "]"),
        Shape::Path(Path { points, .. }) | Shape::Polygon(points) => {
            list("(", &points[..], &[], ")")
        }
        Shape::Circle(own) => list("<", &[own.center], &[own.radius], ">"),
    }
}
