//! The codecs of `CompressionStream` and `DecompressionStream`.
//!
//! A call produces at most [`MAX_OUTPUT`] bytes, so a small input that expands a lot is subject to backpressure and to
//! the CPU limit.

use flate2::{Compress, Compression, Decompress, FlushCompress, FlushDecompress, Status};
use rquickjs::function::{Func, MutFn};
use rquickjs::{Ctx, Exception, Function, Object, Result};

use crate::worker::text::Octets;

const MAX_OUTPUT: usize = 65_536;
const WINDOW_BITS: u8 = 15;

pub(super) fn define(host: &Object<'_>) -> Result<()> {
    host.set("createCodec", Func::from(create_codec))
}

enum Codec {
    Compress(Compress),
    Decompress(Decompress),
}

/// Creates a JavaScript function that owns the codec state, and takes the arguments of
/// [`Codec::convert`].
fn create_codec<'js>(ctx: Ctx<'js>, format: String, compresses: bool) -> Result<Function<'js>> {
    let level = Compression::default();
    let mut codec = match (format.as_str(), compresses) {
        ("gzip", true) => Codec::Compress(Compress::new_gzip(level, WINDOW_BITS)),
        ("gzip", false) => Codec::Decompress(Decompress::new_gzip(WINDOW_BITS)),
        (_, true) => Codec::Compress(Compress::new(level, format == "deflate")),
        (_, false) => Codec::Decompress(Decompress::new(format == "deflate")),
    };
    let convert = move |ctx: Ctx<'js>, input: Option<Octets>| codec.convert(ctx, input.as_deref());
    Function::new(ctx, MutFn::new(convert))
}

impl Codec {
    fn total_in(&self) -> u64 {
        match self {
            Self::Compress(codec) => codec.total_in(),
            Self::Decompress(codec) => codec.total_in(),
        }
    }

    /// Compresses or decompresses a chunk. `None` marks the end of the input.
    fn convert<'js>(&mut self, ctx: Ctx<'js>, input: Option<&[u8]>) -> Result<Object<'js>> {
        let flush = if input.is_some() { FlushCompress::None } else { FlushCompress::Finish };
        let input = input.unwrap_or_default();
        let before = self.total_in();
        let mut output = Vec::with_capacity(MAX_OUTPUT);
        let fail = |why: String| Exception::throw_type(&ctx, &why);
        let status = match self {
            Self::Compress(codec) => codec
                .compress_vec(input, &mut output, flush)
                .map_err(|error| fail(error.to_string()))?,
            Self::Decompress(codec) => codec
                .decompress_vec(input, &mut output, FlushDecompress::None)
                .map_err(|error| fail(error.to_string()))?,
        };
        let result = Object::new(ctx)?;
        result.set("read", self.total_in() - before)?;
        result.set("isFull", output.len() == output.capacity())?;
        result.set("hasEnded", status == Status::StreamEnd)?;
        result.set("output", Octets(output))?;
        Ok(result)
    }
}
