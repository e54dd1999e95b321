//! Computes the score ranges that GEOSEARCH and GEORADIUS must scan. The ranges correspond to nine grid cells: the cell
//! that contains the search center, and its eight neighbors. The cells are made as small as possible while still
//! covering the search area. This module does not deal with sorted sets.
//!
//! The cells are returned in the order in which Redis visits them, because this order determines the reply order of an
//! unsorted search:
//!
//! ```text
//!     6 1 5      0 centre
//!     4 0 3
//!     8 2 7
//! ```
//!
//! Source: the replies of Redis 7.0.15, including their order.

use crate::geo::{
    CellBounds, EARTH_RADIUS_M, GeoCell, GeoShape, LATITUDE_LIMIT, MAX_STEP, Point, degrees, radians,
};

/// Half the length of the equator on the Web Mercator map, in metres.
const MERCATOR_MAX_M: f64 = 20_037_726.37;

/// Cell offsets (east, north) from the center, in the order shown in the module documentation.
const NEIGHBOURS: [(i32, i32); 9] = [
    (0, 0),
    (0, 1),
    (0, -1),
    (1, 0),
    (-1, 0),
    (1, 1),
    (-1, 1),
    (1, -1),
    (-1, -1),
];

/// Scores from `min` up to but not including `max`.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct GeohashRange {
    /// Inclusive lower bound.
    pub min: f64,
    /// Exclusive upper bound.
    pub max: f64,
}

/// Returns non-overlapping score ranges that cover all points of `shape` around `centre`. The ranges also include
/// points outside the shape, so the caller must filter the results with [`GeoShape::distance_within`].
pub fn ranges(shape: GeoShape, centre: Point) -> Vec<GeohashRange> {
    let bounds = bounding_box(shape, centre);
    let radius = match shape {
        GeoShape::Radius { metres } => metres,
        GeoShape::Box { width_m, height_m } => (width_m * width_m / 4.0 + height_m * height_m / 4.0).sqrt(),
    };
    let mut step = estimate_step(radius, centre.latitude);
    if step > 1 && !covers(GeoCell::at(centre, step, LATITUDE_LIMIT), bounds) {
        step -= 1;
    }
    let cell = GeoCell::at(centre, step, LATITUDE_LIMIT);
    let area = cell.area();
    // Skip neighbor cells that the shape does not reach. The 2x2 grid (`step == 1`) is an exception. It wraps around,
    // so opposite neighbors are the same cell, and none may be skipped.
    let needed = |(east, north): (i32, i32)| {
        step == 1
            || !((north < 0 && area.latitude.0 < bounds.latitude.0)
                || (north > 0 && area.latitude.1 > bounds.latitude.1)
                || (east < 0 && area.longitude.0 < bounds.longitude.0)
                || (east > 0 && area.longitude.1 > bounds.longitude.1))
    };
    let mut cells = Vec::with_capacity(NEIGHBOURS.len());
    for (east, north) in NEIGHBOURS.into_iter().filter(|&side| needed(side)) {
        let cell = if (east, north) == (0, 0) {
            cell
        } else {
            cell.moved(east, north)
        };
        if !cells.contains(&cell) {
            cells.push(cell);
        }
    }
    cells.into_iter().map(score_range).collect()
}

/// Maximum number of cells that a box is divided into.
const BOX_CELLS: u64 = 16;

/// Returns non-overlapping score ranges that cover the box with the given south-west and north-east corners. The ranges
/// also include points outside the box.
pub fn ranges_of_box(low: Point, high: Point) -> Vec<GeohashRange> {
    let corners = |step| {
        (
            GeoCell::at(low, step, LATITUDE_LIMIT),
            GeoCell::at(high, step, LATITUDE_LIMIT),
        )
    };
    let span = |from: u32, to: u32| u64::from(to.saturating_sub(from)) + 1;
    let cells = |step| {
        let (low, high) = corners(step);
        span(low.lon, high.lon).saturating_mul(span(low.lat, high.lat))
    };
    // Use the finest grid on which the box spans at most `BOX_CELLS` cells. The coarsest grid always meets that limit.
    let step = (1..=MAX_STEP)
        .rev()
        .find(|step| cells(*step) <= BOX_CELLS)
        .unwrap_or(1);
    let (low, high) = corners(step);
    // Clamp to the last cell, because a corner exactly on the map's edge gets an index past the end of the grid.
    let last = (1u32 << step) - 1;
    (low.lat.min(last)..=high.lat.min(last))
        .flat_map(|lat| (low.lon.min(last)..=high.lon.min(last)).map(move |lon| GeoCell { lon, lat, step }))
        .map(score_range)
        .collect()
}

fn score_range(cell: GeoCell) -> GeohashRange {
    let shift = 2 * (MAX_STEP - cell.step);
    let bits = cell.bits();
    GeohashRange {
        min: (bits << shift) as f64,
        max: ((bits + 1) << shift) as f64,
    }
}

/// Returns the shape's axis-aligned bounding box in degrees. It may extend beyond the map.
fn bounding_box(shape: GeoShape, centre: Point) -> CellBounds {
    let (east_m, north_m) = match shape {
        GeoShape::Radius { metres } => (metres, metres),
        GeoShape::Box { width_m, height_m } => (width_m / 2.0, height_m / 2.0),
    };
    let lat = degrees(north_m / EARTH_RADIUS_M);
    // Measure the width along the edge nearer to the pole, where the same distance spans more degrees of longitude.
    let widest = if centre.latitude < 0.0 {
        centre.latitude - lat
    } else {
        centre.latitude + lat
    };
    let lon = degrees(east_m / EARTH_RADIUS_M / radians(widest).cos());
    CellBounds {
        longitude: (centre.longitude - lon, centre.longitude + lon),
        latitude: (centre.latitude - lat, centre.latitude + lat),
    }
}

/// Returns the grid precision at which a cell is about as large as the radius. Near the poles the precision is reduced,
/// because cells are narrower there.
fn estimate_step(radius_m: f64, latitude: f64) -> u32 {
    if radius_m == 0.0 {
        return MAX_STEP;
    }
    let mut range = radius_m;
    let mut step = 1i32;
    while range < MERCATOR_MAX_M {
        range *= 2.0;
        step += 1;
    }
    // Make the cells four times as wide, so that a 3x3 block of them usually covers the search area.
    step -= 2;
    if latitude.abs() > 66.0 {
        step -= 1;
        if latitude.abs() > 80.0 {
            step -= 1;
        }
    }
    step.clamp(1, MAX_STEP as i32) as u32
}

/// Returns `true` if `bounds` fits inside the 3x3 block of cells that is centered on `cell`.
fn covers(cell: GeoCell, bounds: CellBounds) -> bool {
    cell.moved(0, 1).area().latitude.1 >= bounds.latitude.1
        && cell.moved(0, -1).area().latitude.0 <= bounds.latitude.0
        && cell.moved(1, 0).area().longitude.1 >= bounds.longitude.1
        && cell.moved(-1, 0).area().longitude.0 <= bounds.longitude.0
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn holds(ranges: &[GeohashRange], score: f64) -> bool {
        ranges.iter().any(|range| (range.min..range.max).contains(&score))
    }

    #[test]
    fn extremes() {
        let centre = Point::new(0.0, 0.0).unwrap();
        assert_eq!(ranges(GeoShape::Radius { metres: 1e9 }, centre).len(), 4);
        assert!(!ranges(GeoShape::Radius { metres: 0.0 }, centre).is_empty());
        assert!(!ranges(GeoShape::Radius { metres: 1e-300 }, centre).is_empty());
        let corner = Point::new(180.0, LATITUDE_LIMIT).unwrap();
        assert!(
            !ranges(
                GeoShape::Box {
                    width_m: 1.0,
                    height_m: 1e6
                },
                corner
            )
            .is_empty()
        );
    }

    proptest! {
        /// Checks that the ranges cover every point in the shape. The generated shapes stay away from the poles and
        /// from longitude 180.
        #[test]
        fn every_point_of_the_shape_is_in_range(
            longitude in -120.0..120.0f64,
            latitude in -60.0..60.0f64,
            metres in 1.0..500_000f64,
            east in -1.0..1.0f64,
            north in -1.0..1.0f64,
            square: bool,
        ) {
            let centre = Point { longitude, latitude };
            let shape = if square {
                GeoShape::Box { width_m: 2.0 * metres, height_m: metres }
            } else {
                GeoShape::Radius { metres }
            };
            let degree_m = radians(1.0) * EARTH_RADIUS_M;
            let point = Point {
                longitude: longitude + east * metres / degree_m / radians(latitude).cos(),
                latitude: latitude + north * metres / degree_m,
            };
            if shape.distance_within(centre, Point::from_score(point.score())).is_some() {
                prop_assert!(holds(&ranges(shape, centre), point.score()));
            }
        }

        #[test]
        fn every_point_of_a_box_is_in_range(
            (west, east) in (-180.0..=180.0f64, -180.0..=180.0f64),
            (south, north) in (-85.05..=85.05f64, -85.05..=85.05f64),
            x in 0.0..=1.0f64,
            y in 0.0..=1.0f64,
            shrink in prop::sample::select(vec![1.0, 1e-3, 1e-9]),
        ) {
            let point = |longitude, latitude| Point { longitude, latitude };
            let low = point(west.min(east), south.min(north));
            let high = point(
                low.longitude + (west - east).abs() * shrink,
                low.latitude + (south - north).abs() * shrink,
            );
            let inside = point(
                low.longitude + (high.longitude - low.longitude) * x,
                low.latitude + (high.latitude - low.latitude) * y,
            );
            let mut all = ranges_of_box(low, high);
            prop_assert!(holds(&all, inside.score()));
            prop_assert!(all.len() as u64 <= BOX_CELLS);
            all.sort_by(|a, b| a.min.total_cmp(&b.min));
            prop_assert!(all.windows(2).all(|pair| pair[0].max <= pair[1].min));
        }

        #[test]
        fn ranges_do_not_overlap(
            longitude in -180.0..180.0f64,
            latitude in -85.05..85.05f64,
            metres in 0.0..3e7f64,
        ) {
            let mut all = ranges(GeoShape::Radius { metres }, Point { longitude, latitude });
            prop_assert!(!all.is_empty() && all.len() <= 9);
            all.sort_by(|a, b| a.min.total_cmp(&b.min));
            prop_assert!(all.windows(2).all(|pair| pair[0].max <= pair[1].min));
        }
    }
}
