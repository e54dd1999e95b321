//! VSIM.

use holdfast_base_hnsw::{GraphFilter, Neighbor};
use holdfast_commands::args::{ArgCursor, Args};
use holdfast_commands::cost::Cost;
use holdfast_commands::ctx::{CmdResult, Command, Ctx, Outcome};
use holdfast_commands::error::CmdError;
use holdfast_commands::spec::{Arg, Spec};
use holdfast_resp::{Proto, Reply};

use super::{KEY, READ, parse};
use crate::filter::{AttributeFilter, FilterError};
use crate::set::VectorSet;

const DEFAULT_COUNT: usize = 10;
const DEFAULT_EF: usize = 100;
/// If FILTER-EF is not given, it defaults to COUNT times this factor.
const FILTER_EF_PER_RESULT: usize = 100;

pub(super) const VSIM: Command = Command {
    spec: &Spec {
        name: "vsim",
        arity: -4,
        summary: "Finds the nearest neighbors of a vector or an element.",
        args: &[
            KEY,
            Arg::one_of(
                "format",
                &[
                    Arg::word("ele", "ELE"),
                    Arg::word("fp32", "FP32"),
                    Arg::word("values", "VALUES"),
                ],
            ),
            Arg::string("vector_or_element"),
            Arg::word("withscores", "WITHSCORES").opt(),
            Arg::word("withattribs", "WITHATTRIBS").opt(),
            Arg::integer("count").token("COUNT").opt(),
            Arg::double("max_distance").token("EPSILON").opt(),
            Arg::integer("search-exploration-factor").token("EF").opt(),
            Arg::string("expression").token("FILTER").opt(),
            Arg::integer("max-filtering-effort").token("FILTER-EF").opt(),
            Arg::word("truth", "TRUTH").opt(),
            Arg::word("nothread", "NOTHREAD").opt(),
        ],
        ..READ
    },
    cost: Cost::Value,
    run: vsim,
};

#[derive(Default)]
struct VsimOptions<'a> {
    with_scores: bool,
    with_attributes: bool,
    is_exact: bool,
    count: Option<usize>,
    epsilon: Option<f32>,
    ef: Option<usize>,
    filter: Option<AttributeFilter<'a>>,
    filter_ef: Option<usize>,
}

fn vsim(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let Some(set) = ctx.data.read::<VectorSet>(args.get(1))? else {
        ctx.reply.array(0);
        return Ok(Outcome::Done);
    };
    let mut cursor = args.cursor(2);
    let query = parse_query(set, &mut cursor)?;
    let mut options = VsimOptions::default();
    while cursor.left() > 0 {
        options.parse_option(&mut cursor)?;
    }
    let found = options.search(set, &query);
    if options.filter.as_ref().is_some_and(AttributeFilter::is_exhausted) {
        return Err(CmdError::msg(
            "ERR the FILTER expression exceeds the fixed work limit for these attributes; use fewer fields or shorter lists",
        ));
    }
    options.write(ctx.reply, set, &found);
    Ok(Outcome::Done)
}

/// Parses the query vector. If the vector and the set have different numbers of dimensions, applies the set's REDUCE
/// projection to the vector.
fn parse_query(set: &VectorSet, cursor: &mut ArgCursor<'_>) -> Result<Vec<f32>, CmdError> {
    if cursor.accept("ELE") {
        let id = set
            .members
            .find(cursor.word()?)
            .ok_or(CmdError::msg("ERR element not found in set"))?;
        return Ok(set.embedding(id));
    }
    let vector = parse::vector(cursor)?;
    if vector.len() == set.format().dimensions {
        return Ok(vector);
    }
    let projection = set
        .projection
        .as_ref()
        .ok_or_else(|| parse::dimension_mismatch(set, &vector))?;
    parse::check_input(projection, &vector)?;
    Ok(projection.apply(&vector))
}

fn parse_filter(source: &[u8]) -> Result<AttributeFilter<'_>, CmdError> {
    AttributeFilter::compile(source).map_err(|error| match error {
        FilterError::TooLong => CmdError::WorkLimit("ERR FILTER expression is too long".into()),
        FilterError::Syntax(offset) => {
            let rest = String::from_utf8_lossy(&source[offset..]);
            CmdError::msg(format!("ERR syntax error in FILTER expression near: {rest}"))
        }
    })
}

impl<'a> VsimOptions<'a> {
    fn parse_option(&mut self, cursor: &mut ArgCursor<'a>) -> Result<(), CmdError> {
        if cursor.accept("NOTHREAD") {
            // NOTHREAD has no effect, because the search always runs on the client's worker thread.
        } else if cursor.accept("WITHSCORES") {
            self.with_scores = true;
        } else if cursor.accept("WITHATTRIBS") {
            self.with_attributes = true;
        } else if cursor.accept("TRUTH") {
            self.is_exact = true;
        } else if parse::option(cursor, "COUNT") {
            self.count = Some(parse::integer(cursor, 1..=usize::MAX, "COUNT")?);
        } else if parse::option(cursor, "EPSILON") {
            let epsilon = cursor.float().ok().filter(|&epsilon| epsilon > 0.0);
            self.epsilon = Some(epsilon.ok_or_else(|| parse::invalid("EPSILON"))? as f32);
        } else if parse::option(cursor, "EF") {
            self.ef = Some(parse::integer(cursor, parse::EF_RANGE, "EF")?);
        } else if parse::option(cursor, "FILTER") {
            self.filter = Some(parse_filter(cursor.word()?)?);
        } else if parse::option(cursor, "FILTER-EF") {
            self.filter_ef = Some(parse::integer(cursor, 1..=usize::MAX, "FILTER-EF")?);
        } else {
            return Err(CmdError::msg("ERR syntax error in VSIM command"));
        }
        Ok(())
    }

    fn search(&self, set: &VectorSet, query: &[f32]) -> Vec<Neighbor> {
        let count = self.count.unwrap_or(DEFAULT_COUNT);
        let query = set.vectors.query(set.format().encode(query));
        let filter = match &self.filter {
            Some(filter) => GraphFilter {
                accepts: &move |id| {
                    set.members
                        .attributes(id)
                        .is_some_and(|json| filter.matches(json))
                },
                max_expansions: self
                    .filter_ef
                    .unwrap_or(count.saturating_mul(FILTER_EF_PER_RESULT)),
            },
            None => GraphFilter::NONE,
        };
        let mut found = if self.is_exact {
            set.graph.search_exact(&query, count, filter)
        } else {
            set.graph
                .search(&query, self.ef.unwrap_or(DEFAULT_EF).max(count), filter)
        };
        found.truncate(count);
        found.retain(|neighbor| {
            self.epsilon
                .is_none_or(|epsilon| neighbor.distance / 2.0 <= epsilon)
        });
        found
    }

    fn write(&self, reply: &mut Reply, set: &VectorSet, found: &[Neighbor]) {
        let details = usize::from(self.with_scores) + usize::from(self.with_attributes);
        let is_map = details > 0 && reply.proto() == Proto::Resp3;
        if is_map {
            reply.map(found.len());
        } else {
            reply.array(found.len() * (1 + details));
        }
        for neighbor in found {
            reply.bulk(set.members.name(neighbor.id));
            if is_map && details > 1 {
                reply.array(details);
            }
            if self.with_scores {
                reply.double(1.0 - f64::from(neighbor.distance) / 2.0);
            }
            if self.with_attributes {
                super::element::write_attributes(reply, set, neighbor.id);
            }
        }
    }
}
