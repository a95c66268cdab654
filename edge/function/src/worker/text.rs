//! Text and its encodings.

use std::borrow::Cow;
use std::ops::Deref;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use encoding_rs::{Decoder, Encoding, UTF_8};
use rquickjs::function::{Func, MutFn};
use rquickjs::{
    Ctx, Error, Exception, FromJs, Function, IntoJs, Object, Result, TypedArray, Value,
};

/// Bytes as an argument or result. They arrive in base64, because only unsafe code can read a typed array.
pub(super) struct Octets(pub(super) Vec<u8>);

impl Octets {
    pub(super) fn copy(bytes: impl AsRef<[u8]>) -> Self {
        Self(bytes.as_ref().to_vec())
    }
}

impl Deref for Octets {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl<'js> FromJs<'js> for Octets {
    fn from_js(ctx: &Ctx<'js>, value: Value<'js>) -> Result<Self> {
        decode_base64(ctx, &String::from_js(ctx, value)?).map(Self)
    }
}

impl<'js> IntoJs<'js> for Octets {
    /// Copies, so that the bytes count against the memory limit.
    fn into_js(self, ctx: &Ctx<'js>) -> Result<Value<'js>> {
        TypedArray::<u8>::new_copy(ctx.clone(), self.0).map(TypedArray::into_value)
    }
}

/// Decodes bytes that a script has passed in base64.
pub(super) fn decode_base64(ctx: &Ctx<'_>, base64: &str) -> Result<Vec<u8>> {
    BASE64_STANDARD.decode(base64).map_err(|error| Exception::throw_type(ctx, &error.to_string()))
}

/// Decodes `bytes` like a body: a byte order mark is removed.
pub(super) fn decode_utf8(bytes: &[u8]) -> Cow<'_, str> {
    UTF_8.decode_with_bom_removal(bytes).0
}

pub(super) fn define(host: &Object<'_>) -> Result<()> {
    host.set("encode", Func::from(|text: String| Octets(text.into_bytes())))?;
    host.set("decode", Func::from(|bytes: Octets| decode_utf8(&bytes).into_owned()))?;
    host.set("encoding", Func::from(encoding_name))?;
    host.set("createDecoder", Func::from(create_decoder))
}

/// The name of the encoding for `label`.
fn encoding_name(label: String) -> Option<String> {
    Encoding::for_label_no_replacement(label.as_bytes())
        .map(|encoding| encoding.name().to_ascii_lowercase())
}

/// Creates the JavaScript function behind a `TextDecoder`. It decodes a series of texts, each in
/// any number of chunks.
fn create_decoder<'js>(
    ctx: Ctx<'js>,
    label: String,
    is_fatal: bool,
    keeps_bom: bool,
) -> Result<Function<'js>> {
    let encoding = Encoding::for_label(label.as_bytes()).unwrap_or(UTF_8);
    let mut unfinished: Option<Decoder> = None;
    let decode = move |ctx: Ctx<'js>, bytes: Octets, is_last: bool| {
        let mut decoder = unfinished.take().unwrap_or_else(|| match keeps_bom {
            true => encoding.new_decoder_without_bom_handling(),
            false => encoding.new_decoder_with_bom_removal(),
        });
        let capacity = decoder.max_utf8_buffer_length(bytes.len()).ok_or(Error::Allocation)?;
        let mut text = String::with_capacity(capacity);
        let (_, _, had_errors) = decoder.decode_to_string(&bytes, &mut text, is_last);
        unfinished = (!is_last).then_some(decoder);
        if had_errors && is_fatal {
            return Err(Exception::throw_type(&ctx, &format!("the data is not valid {label}")));
        }
        Ok(text)
    };
    Function::new(ctx, MutFn::new(decode))
}
