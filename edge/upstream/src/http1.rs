//! The shared HTTP/1.1 client, with the request bodies of an edge.

use meridian_edge_base::error::BodyError;
use meridian_edge_base::message::request_body::RequestBody;
use meridian_edge_http::http1::client::{ClientConnection, ClientError};

/// A connection to an origin or a shield.
pub(crate) type Http1Connection = ClientConnection<RequestBody>;

/// Why a response is missing or incomplete, in any HTTP version.
pub(crate) type ExchangeError = ClientError<BodyError>;
