//! Reads a request body, with limits for size and time.

use bytes::Bytes;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use meridian_config::units::{ByteSize, HumanDuration};
use meridian_control_node::problem::{Code, Problem};
use meridian_edge_http::client_body::ClientBody;
use tokio::time::timeout;

/// Reads all of `body`. `limit` is the configuration key of `size`.
pub(crate) async fn read_body(
    body: ClientBody,
    limit: &'static str,
    size: ByteSize,
    max_time: HumanDuration,
) -> Result<Bytes, Problem> {
    let body = Limited::new(body, size.to_usize());
    let Ok(collected) = timeout(max_time.get(), body.collect()).await else {
        let detail = format!("the body did not arrive within {max_time}");
        return Err(Problem::new(Code::RequestTimeout, detail));
    };
    match collected {
        Ok(body) => Ok(body.to_bytes()),
        Err(error) if error.is::<LengthLimitError>() => {
            let detail = format!("the body is larger than {limit} = {size}");
            Err(Problem::new(Code::TooLarge, detail))
        }
        Err(error) => {
            let detail = format!("the body could not be read: {error}");
            Err(Problem::new(Code::BadRequest, detail))
        }
    }
}
