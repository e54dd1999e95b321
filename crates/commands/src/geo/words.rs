//! Parses and formats coordinates, distances and units.
//!
//! Must not know: keys, sorted sets.

use holdfast_resp::{Proto, Reply};
use holdfast_storage::geo::{DistanceUnit, GeoShape, Point, Polygon, format_distance};
use holdfast_storage::longdouble::format_f64_human;

use crate::args::{self, ArgCursor};
use crate::error::CmdError;

/// Parses a longitude and a latitude.
pub(super) fn point(longitude: &[u8], latitude: &[u8]) -> Result<Point, CmdError> {
    let (longitude, latitude) = (args::float(longitude)?, args::float(latitude)?);
    Point::new(longitude, latitude).ok_or_else(|| {
        CmdError::msg(format!(
            "ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}"
        ))
    })
}

/// Parses a unit of length.
pub(super) fn unit(text: &[u8]) -> Result<DistanceUnit, CmdError> {
    DistanceUnit::parse(text).ok_or(CmdError::msg(
        "ERR unsupported unit provided. please use M, KM, FT, MI",
    ))
}

/// Parses a circle and its unit.
pub(super) fn circle(radius: &[u8], of: &[u8]) -> Result<(GeoShape, DistanceUnit), CmdError> {
    let radius = args::float(radius).map_err(|_| CmdError::msg("ERR need numeric radius"))?;
    if radius < 0.0 {
        return Err(CmdError::msg("ERR radius cannot be negative"));
    }
    let unit = unit(of)?;
    let metres = radius * unit.metres();
    Ok((GeoShape::Radius { metres }, unit))
}

/// Parses a box and its unit.
pub(super) fn rectangle(
    width: &[u8],
    height: &[u8],
    of: &[u8],
) -> Result<(GeoShape, DistanceUnit), CmdError> {
    let width = args::float(width).map_err(|_| CmdError::msg("ERR need numeric width"))?;
    let height = args::float(height).map_err(|_| CmdError::msg("ERR need numeric height"))?;
    if width < 0.0 || height < 0.0 {
        return Err(CmdError::msg("ERR height or width cannot be negative"));
    }
    let unit = unit(of)?;
    let shape = GeoShape::Box {
        width_m: width * unit.metres(),
        height_m: height * unit.metres(),
    };
    Ok((shape, unit))
}

/// Parses a polygon: `num-vertices longitude latitude [longitude latitude ...]`.
pub(super) fn polygon(rest: &mut ArgCursor<'_>) -> Result<Polygon, CmdError> {
    let few = || CmdError::msg("ERR GEOSEARCH BYPOLYGON must have at least 3 vertices");
    let count = rest
        .int()
        .ok()
        .and_then(|count| i32::try_from(count).ok())
        .ok_or(CmdError::msg("ERR invalid number of vertices"))?;
    let count = usize::try_from(count)
        .ok()
        .filter(|count| (3..=rest.left() / 2).contains(count))
        .ok_or_else(few)?;
    let mut vertices = Vec::with_capacity(count);
    for _ in 0..count {
        vertices.push(point(rest.word()?, rest.word()?)?);
    }
    Polygon::new(vertices).ok_or_else(few)
}

/// Converts a distance from metres to `unit` and writes it to the reply.
pub(super) fn distance(reply: &mut Reply, metres: f64, unit: DistanceUnit) {
    reply.bulk(format_distance(metres / unit.metres()).as_bytes());
}

/// Writes longitude and latitude.
pub(super) fn coordinates(reply: &mut Reply, point: Point) {
    reply.array(2);
    for degrees in [point.longitude, point.latitude] {
        let text = format_f64_human(degrees);
        match reply.proto() {
            Proto::Resp2 => reply.bulk(&text),
            Proto::Resp3 => {
                reply.raw(b",");
                reply.raw(&text);
                reply.raw(b"\r\n");
            }
        }
    }
}
