//! `request.cf`: metadata about the client and its connection.

use http::Version;

const EU: &str = "AT BE BG CY CZ DE DK EE ES FI FR GR HR HU IE IT LT LU LV MT NL PL PT RO SE SI SK";
const CONTINENTS: [(&str, &str); 8] = [
    ("EU", EU),
    (
        "NA",
        "AG AI AW BB BL BM BQ BS BZ CA CR CU CW DM DO GD GL GP GT HN HT JM KN KY LC MF MQ MS MX NI \
         PA PM PR SV SX TC TT US VC VG VI",
    ),
    ("EU", "AD AL AX BA BY CH FO GB GG GI IM IS JE LI MC MD ME MK NO RS RU SJ SM UA VA XK"),
    (
        "AS",
        "AE AF AM AZ BD BH BN BT CC CN GE HK ID IL IN IO IQ IR JO JP KG KH KP KR KW KZ LA LB LK MM \
         MN MO MV MY NP OM PH PK PS QA SA SG SY TH TJ TL TM TR TW UZ VN YE",
    ),
    ("SA", "AR BO BR CL CO EC FK GF GY PE PY SR UY VE"),
    (
        "AF",
        "AO BF BI BJ BW CD CF CG CI CM CV DJ DZ EG EH ER ET GA GH GM GN GQ GW KE KM LR LS LY MA MG \
         ML MR MU MW MZ NA NE NG RE RW SC SD SH SL SN SO SS ST SZ TD TG TN TZ UG YT ZA ZM ZW",
    ),
    ("OC", "AS AU CK CX FJ FM GU KI MH MP NC NF NR NU NZ PF PG PN PW SB TK TO TV UM VU WF WS"),
    ("AN", "AQ BV GS HM TF"),
];

/// Formats `request.cf` as JSON. No argument is client-supplied text, so none needs escaping.
pub fn format_request_cf(
    colo: &str,
    http: Version,
    tls: Option<&str>,
    country: Option<&str>,
) -> String {
    let protocol = match http {
        Version::HTTP_3 => "3",
        Version::HTTP_2 => "2",
        Version::HTTP_10 => "1.0",
        _ => "1.1",
    };
    let mut json = String::with_capacity(128);
    json.extend([r#"{"colo":""#, colo, r#"","httpProtocol":"HTTP/"#, protocol]);
    if let Some(tls) = tls {
        json.extend([r#"","tlsVersion":"TLSv"#, tls]);
    }
    if let Some(country) = country {
        json.extend([r#"","country":""#, country]);
        if let Some((continent, countries)) =
            CONTINENTS.iter().find(|(_, countries)| countries.contains(country))
        {
            json.extend([
                r#"","continent":""#,
                continent,
                if *countries == EU { r#"","isEUCountry":"1"# } else { "" },
            ]);
        }
    }
    json.push_str(r#""}"#);
    json
}
