//! Points of presence: their locations, and the round-trip times between them.
//!
//! A place is named by the IATA code of its airport in lower case, as in other CDNs. Round-trip
//! times are measured values if the table has both places, else estimated from the great-circle
//! distance. A region that is not a place has no known distance.

use std::time::Duration;

use crate::shared::Location;
use crate::units::Region;

/// A city with a possible point of presence.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Place {
    /// The IATA code in lower case: `fra`.
    pub code: &'static str,
    /// The English name of the city.
    pub city: &'static str,
    /// The country by ISO 3166-1: `DE`.
    pub country: &'static str,
    /// The airport's latitude and longitude.
    pub location: Location,
}

/// The place with the IATA code `code`, in lower case.
#[inline] // front doors call it for each request
pub fn find_place(code: &str) -> Option<&'static Place> {
    let code: &[u8; 3] = code.as_bytes().try_into().ok()?;
    PLACES.iter().find(|place| place.code.as_bytes() == code)
}

/// Finds a place by its code or city, ignoring case: `FRA`, `frankfurt`.
pub fn parse_place(text: &str) -> Option<&'static Place> {
    let text = text.trim();
    let is_match = |place: &&Place| {
        place.code.eq_ignore_ascii_case(text)
            || lowercase_chars(place.city).eq(lowercase_chars(text))
    };
    PLACES.iter().find(is_match)
}

/// Lower-cases `text` without allocating: traces have a region in every row.
fn lowercase_chars(text: &str) -> impl Iterator<Item = char> {
    text.chars().flat_map(char::to_lowercase)
}

/// Parses a region from user input: a [place](parse_place) or any label, ignoring case.
///
/// # Errors
///
/// If `text` is not a valid region label.
pub fn parse_region(text: &str) -> Result<Region, String> {
    let label =
        parse_place(text).map_or_else(|| text.trim().to_lowercase(), |place| place.code.to_owned());
    label.parse()
}

/// All places, from west to east by continent.
pub fn places() -> &'static [Place] {
    PLACES
}

/// The round trip between two places, measured or estimated; `None` for an unknown code.
pub fn round_trip(a: &str, b: &str) -> Option<Duration> {
    let from = find_place(a)?;
    let to = find_place(b)?;
    if a == b {
        return Some(LOCAL_ROUND_TRIP);
    }
    measured_round_trip(a, b)
        .or_else(|| Some(estimate_round_trip(great_circle_km(from.location, to.location))))
}

/// The measured round trip between two different places.
pub fn measured_round_trip(a: &str, b: &str) -> Option<Duration> {
    let row = |code| ROUND_TRIPS.iter().position(|(name, _)| *name == code);
    let a = row(a)?;
    let b = row(b)?;
    let (_, millis) = ROUND_TRIPS.get(a.max(b))?;
    let millis = millis.get(a.min(b)).copied().filter(|millis| *millis > 0)?;
    Some(Duration::from_millis(u64::from(millis)))
}

/// The estimated round-trip time for a great-circle distance of `km`.
pub fn estimate_round_trip(km: f64) -> Duration {
    LOCAL_ROUND_TRIP.max(fibre_round_trip(km).mul_f64(DETOUR_FACTOR))
}

/// The shortest possible round trip: light in a fibre along the great circle, at two thirds of its
/// speed in vacuum, 200 km per millisecond.
pub fn fibre_round_trip(km: f64) -> Duration {
    Duration::from_secs_f64((2.0 * km / 200_000.0).max(0.0))
}

/// The great-circle distance between two locations, in km.
pub fn great_circle_km(a: Location, b: Location) -> f64 {
    const EARTH_RADIUS_KM: f64 = 6_371.0;
    let lat_a = a.0.to_radians();
    let lat_b = b.0.to_radians();
    let lat = lat_b - lat_a;
    let lon = (b.1 - a.1).to_radians();
    // The haversine form is accurate for short distances.
    let half = (lat / 2.0).sin().powi(2) + lat_a.cos() * lat_b.cos() * (lon / 2.0).sin().powi(2);
    2.0 * EARTH_RADIUS_KM * half.clamp(0.0, 1.0).sqrt().asin()
}

/// The round trip within a region. Between data centres it is 0.1 to 0.3 ms; clients in the same
/// city are slightly farther.
const LOCAL_ROUND_TRIP: Duration = Duration::from_millis(1);

/// Ratio of real round trips to light in a straight fibre, because cables avoid mountains and
/// follow coasts: the median of the table below.
const DETOUR_FACTOR: f64 = 1.7;

const fn entry(
    code: &'static str,
    city: &'static str,
    country: &'static str,
    latitude: f64,
    longitude: f64,
) -> Place {
    Place { code, city, country, location: Location(latitude, longitude) }
}

static PLACES: &[Place] = &[
    // North America
    entry("iad", "Washington", "US", 38.94, -77.46),
    entry("ewr", "New York", "US", 40.69, -74.17),
    entry("ord", "Chicago", "US", 41.98, -87.9),
    entry("atl", "Atlanta", "US", 33.64, -84.43),
    entry("mia", "Miami", "US", 25.79, -80.29),
    entry("dfw", "Dallas", "US", 32.9, -97.04),
    entry("den", "Denver", "US", 39.86, -104.67),
    entry("phx", "Phoenix", "US", 33.43, -112.01),
    entry("lax", "Los Angeles", "US", 33.94, -118.41),
    entry("sfo", "San Francisco", "US", 37.62, -122.38),
    entry("sea", "Seattle", "US", 47.45, -122.31),
    entry("pdx", "Portland", "US", 45.59, -122.6),
    entry("cmh", "Columbus", "US", 40.0, -82.89),
    entry("hnl", "Honolulu", "US", 21.32, -157.92),
    entry("yyz", "Toronto", "CA", 43.68, -79.63),
    entry("yul", "Montreal", "CA", 45.47, -73.74),
    entry("yvr", "Vancouver", "CA", 49.19, -123.18),
    entry("mex", "Mexico City", "MX", 19.44, -99.07),
    entry("pty", "Panama City", "PA", 9.07, -79.38),
    // South America
    entry("gru", "São Paulo", "BR", -23.44, -46.47),
    entry("gig", "Rio de Janeiro", "BR", -22.81, -43.25),
    entry("eze", "Buenos Aires", "AR", -34.82, -58.54),
    entry("scl", "Santiago", "CL", -33.39, -70.79),
    entry("lim", "Lima", "PE", -12.02, -77.11),
    entry("bog", "Bogotá", "CO", 4.7, -74.15),
    entry("uio", "Quito", "EC", -0.13, -78.36),
    // Europe
    entry("lhr", "London", "GB", 51.47, -0.46),
    entry("man", "Manchester", "GB", 53.35, -2.27),
    entry("dub", "Dublin", "IE", 53.42, -6.27),
    entry("ams", "Amsterdam", "NL", 52.31, 4.76),
    entry("bru", "Brussels", "BE", 50.9, 4.48),
    entry("cdg", "Paris", "FR", 49.01, 2.55),
    entry("fra", "Frankfurt", "DE", 50.03, 8.57),
    entry("muc", "Munich", "DE", 48.35, 11.79),
    entry("zrh", "Zurich", "CH", 47.46, 8.55),
    entry("mxp", "Milan", "IT", 45.63, 8.73),
    entry("fco", "Rome", "IT", 41.8, 12.25),
    entry("mad", "Madrid", "ES", 40.49, -3.57),
    entry("lis", "Lisbon", "PT", 38.78, -9.14),
    entry("cph", "Copenhagen", "DK", 55.62, 12.66),
    entry("arn", "Stockholm", "SE", 59.65, 17.92),
    entry("osl", "Oslo", "NO", 60.19, 11.1),
    entry("hel", "Helsinki", "FI", 60.32, 24.96),
    entry("waw", "Warsaw", "PL", 52.17, 20.97),
    entry("prg", "Prague", "CZ", 50.1, 14.26),
    entry("vie", "Vienna", "AT", 48.11, 16.57),
    entry("bud", "Budapest", "HU", 47.44, 19.26),
    entry("otp", "Bucharest", "RO", 44.57, 26.1),
    entry("ath", "Athens", "GR", 37.94, 23.94),
    // Middle East and Africa
    entry("ist", "Istanbul", "TR", 41.26, 28.73),
    entry("tlv", "Tel Aviv", "IL", 32.01, 34.89),
    entry("dxb", "Dubai", "AE", 25.25, 55.36),
    entry("doh", "Doha", "QA", 25.26, 51.61),
    entry("bah", "Manama", "BH", 26.27, 50.63),
    entry("ruh", "Riyadh", "SA", 24.96, 46.7),
    entry("cai", "Cairo", "EG", 30.12, 31.41),
    entry("los", "Lagos", "NG", 6.58, 3.32),
    entry("nbo", "Nairobi", "KE", -1.32, 36.93),
    entry("jnb", "Johannesburg", "ZA", -26.13, 28.25),
    entry("cpt", "Cape Town", "ZA", -33.96, 18.6),
    // Asia
    entry("del", "Delhi", "IN", 28.57, 77.1),
    entry("bom", "Mumbai", "IN", 19.09, 72.87),
    entry("maa", "Chennai", "IN", 12.99, 80.17),
    entry("bkk", "Bangkok", "TH", 13.68, 100.75),
    entry("kul", "Kuala Lumpur", "MY", 2.75, 101.71),
    entry("sin", "Singapore", "SG", 1.35, 103.99),
    entry("cgk", "Jakarta", "ID", -6.13, 106.66),
    entry("mnl", "Manila", "PH", 14.51, 121.02),
    entry("han", "Hanoi", "VN", 21.22, 105.81),
    entry("hkg", "Hong Kong", "HK", 22.31, 113.92),
    entry("tpe", "Taipei", "TW", 25.08, 121.23),
    entry("icn", "Seoul", "KR", 37.47, 126.45),
    entry("kix", "Osaka", "JP", 34.43, 135.24),
    entry("nrt", "Tokyo", "JP", 35.76, 140.39),
    // Oceania
    entry("per", "Perth", "AU", -31.94, 115.97),
    entry("mel", "Melbourne", "AU", -37.67, 144.84),
    entry("syd", "Sydney", "AU", -33.95, 151.18),
    entry("akl", "Auckland", "NZ", -37.01, 174.79),
];

/// Round trips in milliseconds between places. Each row lists the times to the places of the
/// earlier rows; 0 if not measured. Averages of pings between cloud regions in or near these
/// cities: from June 2020 up to `syd`, from February 2024 for the last three rows.
#[rustfmt::skip] // a triangle reads better than one number per line
static ROUND_TRIPS: &[(&str, &[u16])] = &[
    ("iad", &[]),
    ("cmh", &[11]),
    ("yul", &[15, 24]),
    ("sfo", &[60, 51, 78]),
    ("pdx", &[73, 49, 66, 21]),
    ("gru", &[113, 125, 124, 190, 180]),
    ("dub", &[71, 85, 72, 141, 127, 184]),
    ("lhr", &[76, 86, 89, 137, 145, 194, 10]),
    ("cdg", &[78, 88, 92, 138, 150, 196, 17, 8]),
    ("fra", &[86, 96, 100, 146, 158, 203, 24, 15, 9]),
    ("mxp", &[94, 104, 108, 153, 171, 212, 32, 24, 17, 10]),
    ("arn", &[105, 113, 114, 163, 157, 217, 36, 27, 28, 20, 30]),
    ("bah", &[193, 203, 207, 253, 260, 311, 132, 123, 117, 122, 129, 143]),
    ("cpt", &[216, 226, 224, 276, 272, 329, 151, 143, 147, 199, 190, 166, 279]),
    ("bom", &[182, 189, 197, 231, 223, 299, 118, 113, 107, 112, 102, 131, 35, 292]),
    ("sin", &[236, 220, 221, 181, 163, 338, 187, 170, 171, 178, 159, 196, 91, 357, 63]),
    ("hkg", &[213, 204, 202, 155, 145, 315, 220, 211, 200, 203, 193, 231, 127, 383, 98, 35]),
    ("nrt", &[152, 155, 155, 112, 101, 268, 204, 209, 244, 244, 233, 265, 171, 383, 137, 77, 51]),
    ("syd", &[198, 188, 196, 137, 139, 309, 254, 274, 273, 282, 288, 295, 177, 413, 143, 90, 128, 104]),
    ("dfw", &[32, 0, 0, 0, 0, 144, 0, 113, 0, 123, 0, 0, 0, 0, 0, 0, 0, 142, 185]),
    ("yyz", &[19, 0, 0, 0, 0, 129, 0, 82, 0, 92, 0, 0, 0, 0, 0, 0, 0, 163, 215, 34]),
    ("mad", &[87, 0, 0, 0, 0, 206, 0, 26, 0, 29, 0, 0, 0, 0, 0, 0, 0, 260, 283, 118, 107]),
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::time::Duration;

    use super::{
        DETOUR_FACTOR, LOCAL_ROUND_TRIP, ROUND_TRIPS, estimate_round_trip, fibre_round_trip,
        great_circle_km, measured_round_trip,
    };
    use super::{find_place, parse_region, places, round_trip};
    use crate::shared::Location;

    #[test]
    fn covers_the_whole_world() {
        assert!(places().len() >= 40, "{}", places().len());
        let codes: BTreeSet<&str> = places().iter().map(|place| place.code).collect();
        assert_eq!(codes.len(), places().len(), "a code stands twice");
        for place in places() {
            let letters = |text: &str, count| text.len() == count && text.is_ascii();
            assert!(letters(place.code, 3) && place.code.chars().all(|c| c.is_ascii_lowercase()));
            assert!(letters(place.country, 2), "{place:?}");
            assert!(place.country.chars().all(|c| c.is_ascii_uppercase()), "{place:?}");
            assert!(place.location.is_valid() && !place.city.is_empty(), "{place:?}");
        }
        let (north, east) =
            (|p: &&super::Place| p.location.0 > 0.0, |p: &&super::Place| p.location.1 > 0.0);
        let quarter =
            |n: bool, e: bool| places().iter().filter(|p| north(p) == n && east(p) == e).count();
        for (n, e) in [(true, true), (true, false), (false, true), (false, false)] {
            assert!(quarter(n, e) >= 5, "hardly any place in a quarter of the world");
        }
    }

    #[test]
    fn the_round_trip_table_is_complete() {
        assert!(ROUND_TRIPS.len() >= 12);
        for (index, (code, row)) in ROUND_TRIPS.iter().enumerate() {
            assert!(find_place(code).is_some(), "{code} is no place");
            assert_eq!(row.len(), index, "{code}");
        }
    }

    #[test]
    fn round_trips_are_symmetric_and_slower_than_light() {
        for a in places() {
            for b in places() {
                let trip = round_trip(a.code, b.code).unwrap();
                assert_eq!(round_trip(b.code, a.code), Some(trip), "{} {}", a.code, b.code);
                let floor = fibre_round_trip(great_circle_km(a.location, b.location));
                assert!(trip >= floor, "{} {}: {trip:?} below {floor:?}", a.code, b.code);
                assert!(trip < Duration::from_millis(450), "{} {}: {trip:?}", a.code, b.code);
                assert_eq!(a == b, trip == LOCAL_ROUND_TRIP, "{} {}", a.code, b.code);
            }
        }
    }

    #[test]
    fn detour_is_the_median_of_the_table() {
        let mut ratios = Vec::new();
        for a in places() {
            for b in places().iter().filter(|b| b.code < a.code) {
                if let Some(trip) = measured_round_trip(a.code, b.code) {
                    let floor = fibre_round_trip(great_circle_km(a.location, b.location));
                    ratios.push(trip.as_secs_f64() / floor.as_secs_f64());
                }
            }
        }
        ratios.sort_by(f64::total_cmp);
        let median = ratios[ratios.len() / 2];
        assert!((median - DETOUR_FACTOR).abs() < 0.05, "{median} of {}", ratios.len());
    }

    #[test]
    fn distances_match_the_map() {
        let rows = [("fra", "lhr", 654.0), ("syd", "scl", 11_340.0), ("akl", "hnl", 7_065.0)];
        for (a, b, km) in rows {
            let (a, b) = (find_place(a).unwrap(), find_place(b).unwrap());
            let found = great_circle_km(a.location, b.location);
            assert!((found - km).abs() < km * 0.01, "{} {}: {found} km", a.code, b.code);
        }
        let pole = great_circle_km(Location(90.0, 0.0), Location(-90.0, 77.0));
        assert!((pole - 20_015.0).abs() < 1.0, "{pole}");
        assert_eq!(great_circle_km(Location(1.0, 2.0), Location(1.0, 2.0)), 0.0);
    }

    #[test]
    fn regions_are_named_by_code_or_city() {
        for (typed, want) in [
            ("fra", "fra"),
            (" FRA ", "fra"),
            ("Frankfurt", "fra"),
            ("SÃO PAULO", "gru"),
            ("Rack-7", "rack-7"),
        ] {
            assert_eq!(parse_region(typed).unwrap().as_str(), want, "{typed:?}");
        }
        for typed in ["", "two words", "fra_1"] {
            assert!(parse_region(typed).is_err(), "{typed:?}");
        }
    }

    #[test]
    fn unknown_codes_have_no_distance() {
        assert_eq!(find_place("xxx"), None);
        assert_eq!(find_place("FRA"), None);
        assert_eq!(round_trip("fra", "xxx"), None);
        assert_eq!(round_trip("xxx", "xxx"), None);
        assert_eq!(measured_round_trip("fra", "waw"), None); // both exist, but were not measured
        assert!(round_trip("fra", "waw").is_some());
        assert_eq!(estimate_round_trip(0.0), LOCAL_ROUND_TRIP);
    }
}
