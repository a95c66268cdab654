//! Malicious or broken clients and origins: exact bytes on raw sockets, on both sides of a real
//! edge process. Tests over TCP run in clear text and over TLS, and expect the same ([`both_ways`]); what HTTP/2 has
//! words for runs over it, too ([`all_ways`], [`client`]).
//!
//! - [`smuggling`] ambiguous requests over HTTP/1; [`smuggling_cases`] their table, which [`http2`] says in HTTP/2 ·
//!   [`http2_downgrade`] what only HTTP/2 can say · [`http3`] the same from HTTP/3, its frames and its handshakes
//! - [`origin_responses`] of origins that are broken
//! - [`poisoning`] attacks on the store
//! - [`fuzzing`] arbitrary bytes from both sides

/// Makes two tests of each function, which gets the [`ClientProtocol`](meridian_tests::edge::Way) that clients come.
macro_rules! both_ways {
    ($($test:ident,)+) => {
        both_ways! { in_clear_text ClearText: $($test)+ }
        both_ways! { over_tls Tls: $($test)+ }
    };
    ($name:ident $way:ident: $($test:ident)+) => {
        mod $name {
            $(
                #[tokio::test]
                async fn $test() {
                    super::$test(meridian_tests::edge::ClientProtocol::$way).await;
                }
            )+
        }
    };
}

/// The same, and a third one with HTTP/2 over TLS: they send by [`client::Client`].
macro_rules! all_ways {
    ($($test:ident,)+) => {
        both_ways! { $($test,)+ }
        both_ways! { over_http2 Http2: $($test)+ }
    };
}

mod client;
mod fuzzing;
mod http2;
mod http2_downgrade;
mod http3;
mod origin_responses;
mod poisoning;
mod smuggling;
mod smuggling_cases;
