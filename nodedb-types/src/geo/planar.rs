//! Measuring on the plane, in the units of the coordinates, with PostGIS's meaning of touching.
//!
//! `ST_Within` and `ST_Contains` want the interiors to meet (DE-9IM `T*F**F***`), so a point on a
//! polygon's boundary is not within it; `ST_Intersects` counts boundaries. Nothing is within,
//! contains or intersects an empty geometry, and its distance to anything is NULL.
//! Operands of different reference systems are refused, and so are coordinates so large that the
//! product of two would overflow (22003).

use super::Geometry;
use super::geography::check_radius;
use super::prepared::Prepared;
use super::relate::{Relation, check_srids};
use crate::failure::Result;

/// Returns the planar distance between two geometries (`ST_Distance`). `None` if either is empty.
pub fn distance(a: &Geometry, b: &Geometry) -> Result<Option<f64>> {
    let (a, b) = prepared(a, b)?;
    Ok(a.nearest(&b, f64::INFINITY).map(|(distance, ..)| distance))
}

/// Whether two geometries are within `radius` of each other (`ST_DWithin`). False if either is empty. Fails with 22023 for
/// a negative radius.
pub fn dwithin(a: &Geometry, b: &Geometry, radius: f64) -> Result<bool> {
    let (a, b) = prepared(a, b)?;
    is_within(&a, &b, radius)
}

/// Whether two shapes are within `radius` of each other. Like [`dwithin`], but takes shapes that are already
/// indexed.
pub fn is_within(a: &Prepared, b: &Prepared, radius: f64) -> Result<bool> {
    check_radius(radius)?;
    check_srids(a, b)?;
    Ok(a.nearest(b, radius).is_some())
}

/// Whether two geometries have a point in common (`ST_Intersects`).
pub fn intersects(a: &Geometry, b: &Geometry) -> Result<bool> {
    prepared(a, b).map(|(a, b)| a.intersects(&b))
}

/// Whether `a` lies within `b` (`ST_Within`): no point of `a` is outside `b`, and their interiors have a point in
/// common.
pub fn within(a: &Geometry, b: &Geometry) -> Result<bool> {
    prepared(a, b).and_then(|(a, b)| Relation::Within.holds(&a, &b))
}

/// Whether `a` contains `b` (`ST_Contains`): no point of `b` is outside `a`, and their interiors have a point in
/// common.
pub fn contains(a: &Geometry, b: &Geometry) -> Result<bool> {
    prepared(a, b).and_then(|(a, b)| Relation::Contains.holds(&a, &b))
}

/// Builds a segment index for each of two geometries, for computing their distance or a predicate such as
/// `ST_Contains`. Fails with 22023 if their SRIDs differ.
pub fn prepared(a: &Geometry, b: &Geometry) -> Result<(Prepared, Prepared)> {
    a.check_srid(b)?;
    Ok((Prepared::new(a)?, Prepared::new(b)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sqlstate::SqlState;

    fn g(text: &str) -> Geometry {
        Geometry::from_text(text).unwrap()
    }

    const SQUARE: &str = "POLYGON((0 0,4 0,4 4,0 4,0 0))";
    const HOLED: &str = "POLYGON((0 0,4 0,4 4,0 4,0 0),(1 1,3 1,3 3,1 3,1 1))";

    /// Expected values are those of GEOS (through Shapely).
    #[test]
    fn relations_have_postgis_boundaries() {
        for (a, b, contains_, intersects_) in [
            (SQUARE, "POINT(2 2)", true, true),
            (SQUARE, "POINT(0 2)", false, true),
            (SQUARE, "POINT(4 4)", false, true),
            (SQUARE, "POINT(5 2)", false, false),
            (HOLED, "POINT(2 2)", false, false),
            (HOLED, "POINT(1 2)", false, true),
            (HOLED, "POINT(0.5 2)", true, true),
            (SQUARE, SQUARE, true, true),
            (SQUARE, HOLED, true, true),
            (HOLED, SQUARE, false, true),
            (SQUARE, "LINESTRING(0 0,4 0)", false, true),
            (SQUARE, "LINESTRING(0 0,4 4)", true, true),
            (SQUARE, "LINESTRING(2 2,6 2)", false, true),
            (SQUARE, "POLYGON((4 0,8 0,8 4,4 4,4 0))", false, true),
            (SQUARE, "POLYGON((0 0,2 0,2 2,0 2,0 0))", true, true),
            (SQUARE, "MULTIPOINT((0 0),(1 1))", true, true),
            (SQUARE, "MULTIPOINT((0 0),(4 4))", false, true),
            ("LINESTRING(0 0,4 0)", "POINT(0 0)", false, true),
            ("LINESTRING(0 0,4 0)", "POINT(2 0)", true, true),
            ("LINESTRING(0 0,4 0,4 4,0 0)", "POINT(0 0)", true, true),
            ("LINESTRING(0 0,4 0)", "LINESTRING(1 0,2 0)", true, true),
            (
                "MULTIPOLYGON(((0 0,1 0,1 1,0 0)),((5 5,9 5,9 9,5 5)))",
                "POINT(8 6)",
                true,
                true,
            ),
            ("POINT(1 1)", "POINT(1 1)", true, true),
            ("POINT(1 1)", "POINT(1 2)", false, false),
            ("MULTIPOINT((1 1),EMPTY)", "POINT(1 1)", true, true),
            (SQUARE, "POINT EMPTY", false, false),
            ("POLYGON EMPTY", "POLYGON EMPTY", false, false),
        ] {
            assert_eq!(
                contains(&g(a), &g(b)).unwrap(),
                contains_,
                "{a} contains {b}"
            );
            assert_eq!(within(&g(b), &g(a)).unwrap(), contains_, "{b} within {a}");
            assert_eq!(
                intersects(&g(a), &g(b)).unwrap(),
                intersects_,
                "{a} intersects {b}"
            );
            assert_eq!(
                intersects(&g(b), &g(a)).unwrap(),
                intersects_,
                "{b} intersects {a}"
            );
        }
        let mixed = g("GEOMETRYCOLLECTION(POINT(1 1),LINESTRING(0 0,9 9))");
        assert!(intersects(&g(SQUARE), &mixed).unwrap());
        assert!(!contains(&g(SQUARE), &mixed).unwrap());
    }

    #[test]
    fn distances_are_euclidean() {
        for (a, b, want) in [
            ("POINT(0 0)", "POINT(3 4)", Some(5.0)),
            ("POINT(2 2)", SQUARE, Some(0.0)),
            ("POINT(7 8)", SQUARE, Some(5.0)),
            ("POINT(2 2)", HOLED, Some(1.0)),
            ("LINESTRING(0 5,4 5)", SQUARE, Some(1.0)),
            ("LINESTRING(0 0,10 10)", "LINESTRING(0 10,10 0)", Some(0.0)),
            (
                "GEOMETRYCOLLECTION(POINT EMPTY,POINT(9 4))",
                SQUARE,
                Some(5.0),
            ),
            ("POINT EMPTY", SQUARE, None),
        ] {
            assert_eq!(distance(&g(a), &g(b)).unwrap(), want, "{a} {b}");
            assert_eq!(distance(&g(b), &g(a)).unwrap(), want, "{b} {a}");
        }
        assert!(dwithin(&g("POINT(0 0)"), &g("POINT(3 4)"), 5.0).unwrap());
        assert!(!dwithin(&g("POINT(0 0)"), &g("POINT(3 4)"), 4.99).unwrap());
        assert!(!dwithin(&g("POINT EMPTY"), &g("POINT(3 4)"), 1e9).unwrap());
        assert!(dwithin(&g("POINT(0 0)"), &g("POINT(3 4)"), -1.0).is_err());
        let huge = intersects(&g("LINESTRING(0 0,1e150 1)"), &g(SQUARE)).unwrap_err();
        assert_eq!(huge.code(), SqlState::NumericOutOfRange);
        let f = distance(&g("POINT(0 0)"), &g("SRID=4326;POINT(0 0)")).unwrap_err();
        let mixed = "Operation on mixed SRID geometries (Point, 0) != (Point, 4326) (22023)";
        assert_eq!(f.to_string(), mixed);
    }
}
