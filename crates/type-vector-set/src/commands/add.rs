//! VADD.

use holdfast_base_hnsw::{Quantization, VectorFormat};
use holdfast_commands::args::{ArgCursor, Args};
use holdfast_commands::cost::Cost;
use holdfast_commands::ctx::{CmdResult, Command, Ctx, Outcome};
use holdfast_commands::error::CmdError;
use holdfast_commands::flags;
use holdfast_commands::spec::{Arg, Spec};

use super::{ELEMENT, KEY, WRITE, parse};
use crate::projection::Projection;
use crate::set::{DEFAULT_M, DIMENSIONS, M_RANGE, VectorSet};

const DEFAULT_EF: usize = 200;

pub(super) const VADD: Command = Command {
    spec: &Spec {
        name: "vadd",
        arity: -5,
        flags: flags!(Flags: WRITE, DENYOOM, MODULE),
        summary: "Stores a vector under an element name.",
        args: &[
            KEY,
            Arg::block("reduce", &[Arg::integer("dim")]).token("REDUCE").opt(),
            Arg::one_of(
                "format",
                &[Arg::word("fp32", "FP32"), Arg::word("values", "VALUES")],
            ),
            Arg::string("vector"),
            ELEMENT,
            Arg::word("cas", "CAS").opt(),
            Arg::one_of(
                "quant_type",
                &[
                    Arg::word("noquant", "NOQUANT"),
                    Arg::word("bin", "BIN"),
                    Arg::word("q8", "Q8"),
                ],
            )
            .opt(),
            Arg::integer("build-exploration-factor").token("EF").opt(),
            Arg::string("attributes").token("SETATTR").opt(),
            Arg::integer("numlinks").token("M").opt(),
        ],
        ..WRITE
    },
    cost: Cost::Arguments,
    run: vadd,
};

struct VaddRequest<'a> {
    reduce: Option<usize>,
    vector: Vec<f32>,
    name: &'a [u8],
    quantization: Quantization,
    ef: usize,
    m: usize,
    attributes: Option<&'a [u8]>,
}

fn vadd(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let request = VaddRequest::parse(&mut args.cursor(2))?;
    let memory_limit = ctx.memory_limit();
    let mut set = ctx.data.edit_or_create::<VectorSet>(args.get(1))?;
    let prepared = if set.is_new() {
        request.create(memory_limit).map(|new| *set = new)
    } else {
        request.check(&set)
    };
    if let Err(error) = prepared {
        set.unchanged();
        return Err(error);
    }
    let is_new = set.insert(request.name, &request.vector, request.attributes, request.ef);
    set.finish_without_event();
    ctx.reply.bool(is_new);
    Ok(Outcome::Done)
}

impl<'a> VaddRequest<'a> {
    fn parse(cursor: &mut ArgCursor<'a>) -> Result<Self, CmdError> {
        let reduce = cursor
            .accept("REDUCE")
            .then(|| parse::integer(cursor, DIMENSIONS, parse::VECTOR))
            .transpose()?;
        let vector = parse::vector(cursor)?;
        if reduce.is_some_and(|dimensions| dimensions > vector.len()) {
            return Err(parse::invalid(parse::VECTOR));
        }
        let name = cursor.next().ok_or(CmdError::Arity("VADD"))?;
        let mut request = Self {
            reduce,
            vector,
            name,
            quantization: Quantization::Int8,
            ef: DEFAULT_EF,
            m: DEFAULT_M,
            attributes: None,
        };
        while cursor.left() > 0 {
            request.parse_option(cursor)?;
        }
        Ok(request)
    }

    fn parse_option(&mut self, cursor: &mut ArgCursor<'a>) -> Result<(), CmdError> {
        if cursor.accept("CAS") {
            // Ignored. In Redis, CAS moves work off the main thread, but here every command runs on a worker.
        } else if cursor.accept("NOQUANT") {
            self.quantization = Quantization::Float32;
        } else if cursor.accept("Q8") {
            self.quantization = Quantization::Int8;
        } else if cursor.accept("BIN") {
            self.quantization = Quantization::Binary;
        } else if parse::option(cursor, "EF") {
            self.ef = parse::integer(cursor, parse::EF_RANGE, "EF")?;
        } else if parse::option(cursor, "M") {
            self.m = parse::integer(cursor, M_RANGE, "M")?;
        } else if parse::option(cursor, "SETATTR") {
            self.attributes = cursor.next();
        } else {
            return Err(CmdError::msg("ERR invalid option after element"));
        }
        Ok(())
    }

    fn create(&self, memory_limit: usize) -> Result<VectorSet, CmdError> {
        let projection =
            (self.reduce).map(|dimensions| Projection::hadamard(self.vector.len(), dimensions, memory_limit));
        let format = VectorFormat {
            dimensions: self.reduce.unwrap_or(self.vector.len()),
            quantization: self.quantization,
        };
        Ok(VectorSet::new(format, self.m, projection.transpose()?))
    }

    /// Checks that the request matches the options with which `set` was created.
    fn check(&self, set: &VectorSet) -> Result<(), CmdError> {
        let VectorFormat {
            dimensions,
            quantization,
        } = set.format();
        if self.quantization != quantization {
            return Err(CmdError::msg(
                "ERR asked quantization mismatch with existing vector set",
            ));
        }
        if self.m != set.m {
            return Err(CmdError::msg(
                "ERR asked M value mismatch with existing vector set",
            ));
        }
        if set.members.len() == u32::MAX {
            return Err(CmdError::msg("ERR vector set is full"));
        }
        match &set.projection {
            Some(projection) if self.reduce == Some(dimensions) => {
                parse::check_input(projection, &self.vector)
            }
            None if self.vector.len() == dimensions => match self.reduce {
                Some(_) => Err(CmdError::msg(
                    "ERR cannot add projection to existing set without projection",
                )),
                None => Ok(()),
            },
            Some(_) | None => Err(parse::dimension_mismatch(set, &self.vector)),
        }
    }
}
