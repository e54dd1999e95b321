//! Encodes a point as a geohash, and finds the geohash ranges that cover a circle.

use std::ops::Range;

use holdfast_base_algorithms::geo::{GeoShape, LATITUDE_LIMIT, LONGITUDE_LIMIT, Point};
use holdfast_base_algorithms::geosearch;

/// Maximum radius, in metres, for a search by geohash cells. A search with a larger radius checks every point, because
/// nine cells may not cover the circle near a pole.
const MAX_COVERED_RADIUS_M: f64 = 500_000.0;

/// Minimum distance of a point from the grid's eastern and northern edges, in degrees. About 0.1 mm.
const EDGE_MARGIN_DEGREES: f64 = 1e-9;

/// Returns the geohash of a valid point.
pub(crate) fn geohash(point: Point) -> f64 {
    inside_grid(point).score()
}

/// Returns ranges that include the geohashes of all points in a circle, and of some points outside it.
pub(crate) fn covering_ranges(centre: Point, radius_m: f64) -> Vec<Range<f64>> {
    let valid = Point::new(centre.longitude, centre.latitude).is_some();
    if !valid || !(0.0..=MAX_COVERED_RADIUS_M).contains(&radius_m) {
        return vec![Range {
            start: 0.0,
            end: f64::INFINITY,
        }];
    }
    let cells = geosearch::ranges(GeoShape::Radius { metres: radius_m }, inside_grid(centre));
    cells.into_iter().map(|cell| cell.min..cell.max).collect()
}

/// Moves a point off the eastern and northern edge of the grid, because those edges belong to no cell.
fn inside_grid(point: Point) -> Point {
    Point {
        longitude: point.longitude.min(LONGITUDE_LIMIT - EDGE_MARGIN_DEGREES),
        latitude: point.latitude.min(LATITUDE_LIMIT - EDGE_MARGIN_DEGREES),
    }
}
