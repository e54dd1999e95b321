//! Parses and runs GEOSEARCH and GEORADIUS queries.
//!
//! Must not know: replies, destinations.

use holdfast_storage::encoding::listpack::Item;
use holdfast_storage::geo::{DistanceUnit, GeoShape, Point, Polygon};
use holdfast_storage::geosearch;
use holdfast_storage::types::zset::{ScoreRange, Zset};

use super::words;
use crate::args::{ArgCursor, Args};
use crate::error::CmdError;

/// The command being parsed, which determines the syntax.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum GeoCommand {
    /// GEORADIUS, which takes a longitude, a latitude and a radius right after the key.
    Radius {
        /// STORE and STOREDIST are allowed.
        store: bool,
    },
    /// GEORADIUSBYMEMBER, which takes a member and a radius right after the key.
    ByMember {
        /// STORE and STOREDIST are allowed.
        store: bool,
    },
    /// GEOSEARCH.
    Search,
    /// GEOSEARCHSTORE: the destination comes before the source key.
    SearchStore,
}

impl GeoCommand {
    /// Returns the argument index of the key to search.
    pub fn key_at(self) -> usize {
        match self {
            Self::Radius { .. } | Self::ByMember { .. } | Self::Search => 1,
            Self::SearchStore => 2,
        }
    }

    fn is_search(self) -> bool {
        matches!(self, Self::Search | Self::SearchStore)
    }

    fn may_store(self) -> bool {
        matches!(
            self,
            Self::Radius { store: true } | Self::ByMember { store: true }
        )
    }
}

/// The order of the results.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sort {
    /// No sorting: members are returned in the order in which they are found.
    None,
    Nearest,
    Farthest,
}

/// The centre of a search.
#[derive(Clone, Copy, Debug)]
enum Centre {
    At(Point),
    /// The centre was given as a member, but the key does not exist. The search finds nothing.
    Nowhere,
}

/// The area of a search.
#[derive(Clone, Debug)]
enum SearchArea {
    /// A shape around the centre.
    Around(GeoShape),
    /// A polygon, which defines its own centre.
    Polygon(Polygon),
}

impl SearchArea {
    /// Returns geohash score ranges that cover the search area. The ranges may also include points outside the area.
    fn ranges(&self, centre: Point) -> Vec<geosearch::GeohashRange> {
        match self {
            Self::Around(shape) => geosearch::ranges(*shape, centre),
            Self::Polygon(polygon) => {
                let (low, high) = polygon.bounds();
                geosearch::ranges_of_box(low, high)
            }
        }
    }

    /// Returns the distance from the centre to `point` in metres, or `None` if the point is outside the area.
    fn distance_within(&self, centre: Point, point: Point) -> Option<f64> {
        match self {
            Self::Around(shape) => shape.distance_within(centre, point),
            Self::Polygon(polygon) => polygon.contains(point).then(|| centre.distance_m(point)),
        }
    }
}

/// A parsed GEOSEARCH or GEORADIUS query.
#[derive(Clone, Debug)]
pub(super) struct GeoQuery<'a> {
    centre: Option<Centre>,
    area: Option<SearchArea>,
    /// The unit of distances in the reply.
    pub unit: DistanceUnit,
    sort: Sort,
    count: Option<usize>,
    any: bool,
    /// True if the reply includes each member's distance from the centre (WITHDIST).
    pub with_dist: bool,
    /// True if the reply includes each member's geohash, which is its score (WITHHASH).
    pub with_hash: bool,
    /// True if the reply includes each member's coordinates (WITHCOORD).
    pub with_coord: bool,
    /// The key in which to store the result, if any.
    pub destination: Option<&'a [u8]>,
    /// Store distances instead of positions.
    pub store_dist: bool,
}

/// A member that was found.
#[derive(Clone, Debug)]
pub(super) struct Hit<'s> {
    /// The member.
    pub member: Item<'s>,
    /// The member's score.
    pub score: f64,
    /// The member's position.
    pub point: Point,
    /// Distance from the centre, in metres.
    pub metres: f64,
}

impl<'a> GeoQuery<'a> {
    /// Parses a command that searches `set`.
    pub fn parse(args: Args<'a>, command: GeoCommand, set: Option<&Zset>) -> Result<Self, CmdError> {
        let mut search = Self {
            centre: None,
            area: None,
            unit: DistanceUnit::Metres,
            sort: Sort::None,
            count: None,
            any: false,
            with_dist: false,
            with_hash: false,
            with_coord: false,
            destination: None,
            store_dist: false,
        };
        let base = match command {
            GeoCommand::Radius { .. } => {
                search.centre = Some(Centre::At(words::point(args.get(2), args.get(3))?));
                search.circle(args.get(4), args.get(5))?;
                6
            }
            GeoCommand::ByMember { .. } => {
                search.centre = Some(centre_of(set, args.get(2))?);
                // Redis does not validate the radius if the set is missing.
                if set.is_some() {
                    search.circle(args.get(3), args.get(4))?;
                }
                5
            }
            GeoCommand::Search => 2,
            GeoCommand::SearchStore => {
                search.destination = Some(args.get(1));
                3
            }
        };
        search.options(args.cursor(base), command, set)?;
        search.check(args.get(0), command)?;
        Ok(search)
    }

    fn circle(&mut self, radius: &[u8], unit: &[u8]) -> Result<(), CmdError> {
        let (shape, unit) = words::circle(radius, unit)?;
        (self.area, self.unit) = (Some(SearchArea::Around(shape)), unit);
        Ok(())
    }

    fn options(
        &mut self,
        mut rest: ArgCursor<'a>,
        command: GeoCommand,
        set: Option<&Zset>,
    ) -> Result<(), CmdError> {
        // These flags detect conflicting options, such as BYBOX after BYRADIUS. Repeating the same option is allowed.
        let (mut from_member, mut from_point, mut radius, mut rectangle) = (false, false, false, false);
        let mut polygon = false;
        while rest.left() > 0 {
            let left = rest.left() - 1;
            if rest.accept("WITHDIST") {
                self.with_dist = true;
            } else if rest.accept("WITHHASH") {
                self.with_hash = true;
            } else if rest.accept("WITHCOORD") {
                self.with_coord = true;
            } else if rest.accept("ANY") {
                self.any = true;
            } else if rest.accept("ASC") {
                self.sort = Sort::Nearest;
            } else if rest.accept("DESC") {
                self.sort = Sort::Farthest;
            } else if left >= 1 && rest.accept("COUNT") {
                let count = rest.int()?;
                if count <= 0 {
                    return Err(CmdError::msg("ERR COUNT must be > 0"));
                }
                self.count = Some(usize::try_from(count).unwrap_or(usize::MAX));
            } else if left >= 1 && command.may_store() && rest.accept("STORE") {
                (self.destination, self.store_dist) = (Some(rest.word()?), false);
            } else if left >= 1 && command.may_store() && rest.accept("STOREDIST") {
                (self.destination, self.store_dist) = (Some(rest.word()?), true);
            } else if command.is_search() && left >= 1 && !from_point && !polygon && rest.accept("FROMMEMBER")
            {
                self.centre = Some(centre_of(set, rest.word()?)?);
                from_member = true;
            } else if command.is_search()
                && left >= 2
                && !from_member
                && !polygon
                && rest.accept("FROMLONLAT")
            {
                self.centre = Some(Centre::At(words::point(rest.word()?, rest.word()?)?));
                from_point = true;
            } else if command.is_search() && left >= 2 && !rectangle && !polygon && rest.accept("BYRADIUS") {
                self.circle(rest.word()?, rest.word()?)?;
                radius = true;
            } else if command.is_search() && left >= 3 && !radius && !polygon && rest.accept("BYBOX") {
                let (shape, unit) = words::rectangle(rest.word()?, rest.word()?, rest.word()?)?;
                (self.area, self.unit) = (Some(SearchArea::Around(shape)), unit);
                rectangle = true;
            } else if command.is_search()
                && left >= 1
                && (polygon || (self.centre.is_none() && self.area.is_none()))
                && rest.accept("BYPOLYGON")
            {
                let shape = words::polygon(&mut rest)?;
                self.centre = Some(Centre::At(shape.centre()));
                self.area = Some(SearchArea::Polygon(shape));
                polygon = true;
            } else if command == GeoCommand::SearchStore && rest.accept("STOREDIST") {
                self.store_dist = true;
            } else {
                return Err(CmdError::Syntax);
            }
        }
        Ok(())
    }

    fn check(&mut self, name: &[u8], command: GeoCommand) -> Result<(), CmdError> {
        if self.destination.is_some() && (self.with_dist || self.with_hash || self.with_coord) {
            return Err(CmdError::msg(format!(
                "ERR {} is not compatible with WITHDIST, WITHHASH and WITHCOORD options",
                match command {
                    GeoCommand::SearchStore => "GEOSEARCHSTORE",
                    GeoCommand::Search | GeoCommand::Radius { .. } | GeoCommand::ByMember { .. } =>
                        "STORE option in GEORADIUS",
                }
            )));
        }
        let name = || String::from_utf8_lossy(name).into_owned();
        if command.is_search() && self.centre.is_none() {
            return Err(CmdError::msg(format!(
                "ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for {}",
                name()
            )));
        }
        if command.is_search() && self.area.is_none() {
            return Err(CmdError::msg(format!(
                "ERR exactly one of BYRADIUS and BYBOX can be specified for {}",
                name()
            )));
        }
        if self.any && self.count.is_none() {
            return Err(CmdError::msg("ERR the ANY argument requires COUNT argument"));
        }
        // COUNT without ANY must return the nearest members. The search does not find members in order of distance, so
        // sort them.
        if self.count.is_some() && self.sort == Sort::None && !self.any {
            self.sort = Sort::Nearest;
        }
        Ok(())
    }

    /// Returns the members of `set` inside the shape, sorted and limited as requested.
    pub fn run<'s>(&self, set: &'s Zset) -> Vec<Hit<'s>> {
        let (Some(Centre::At(centre)), Some(area)) = (self.centre, &self.area) else {
            return Vec::new();
        };
        let count = self.count.unwrap_or(usize::MAX);
        let stop_at = if self.any { count } else { usize::MAX };
        let mut hits: Vec<Hit<'s>> = area
            .ranges(centre)
            .into_iter()
            .map(|cell| ScoreRange {
                min: cell.min,
                min_excl: false,
                max: cell.max,
                max_excl: true,
            })
            .flat_map(|range| set.range(set.score_range(&range)))
            .filter_map(|(member, score)| {
                let point = Point::from_score(score);
                let metres = area.distance_within(centre, point)?;
                Some(Hit {
                    member,
                    score,
                    point,
                    metres,
                })
            })
            .take(stop_at)
            .collect();
        match self.sort {
            Sort::None => {}
            Sort::Nearest => hits.sort_by(|a, b| a.metres.total_cmp(&b.metres)),
            Sort::Farthest => hits.sort_by(|a, b| b.metres.total_cmp(&a.metres)),
        }
        hits.truncate(count);
        hits
    }
}

fn centre_of(set: Option<&Zset>, member: &[u8]) -> Result<Centre, CmdError> {
    let Some(set) = set else {
        return Ok(Centre::Nowhere);
    };
    match set.score(member) {
        Some(score) => Ok(Centre::At(Point::from_score(score))),
        None => Err(CmdError::msg("ERR could not decode requested zset member")),
    }
}
