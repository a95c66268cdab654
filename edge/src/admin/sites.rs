//! `GET /v1/sites/{name}`: the configuration that a site has now, from the control plane or from the
//! edge's file. Its secrets are sealed, if this edge has a seal file; without one they are placeholders, unless
//! `?secrets=stored` asks for them in order to move the site to the control plane.

use http::{Response, StatusCode};
use meridian_config::edge::Site as SiteConfig;
use meridian_config::shared::Scope;
use meridian_control_tls::redacted_sites::redact;
use meridian_control_tls::sealed_sites::conceal;
use serde_json::{Value, json};

use crate::admin::handlers::{Admin, Call, as_json, denied};
use crate::downstream::body::Body;
use crate::respond::problem;

impl Admin {
    pub(super) fn site(&self, call: &Call<'_>) -> Response<Body> {
        if let Err(denial) = self.authorize(call.fields, Scope::Operate) {
            return denied(call.method, &denial);
        }
        let sites = self.edge.sites.load();
        match sites.named(call.name) {
            Some(site) => {
                let mut shown = without_defaults(&site.config);
                if let Some(seals) = self.edge.secrets.seals() {
                    conceal(seals, call.name, &mut shown);
                } else if call.query != "secrets=stored" {
                    redact(&mut shown);
                }
                as_json(&shown)
            }
            None => {
                let detail = format!("this edge has no site {}", call.name);
                problem(call.method, StatusCode::NOT_FOUND, "not_found", &detail)
            }
        }
    }
}

/// The keys of `site` that differ from their defaults in the control plane, and those without a default.
fn without_defaults(site: &SiteConfig) -> Value {
    let mut value = json!(site);
    let plain = json!({"name": site.name, "origins": [], "upgrade": []});
    let plain = serde_json::from_value::<SiteConfig>(plain).map(|plain| json!(plain));
    if let (Some(keys), Ok(plain)) = (value.as_object_mut(), plain) {
        keys.retain(|key, value| {
            matches!(key.as_str(), "name" | "origins") || plain.get(key) != Some(value)
        });
    }
    value
}

#[cfg(test)]
mod tests {
    use meridian_config::edge::Site as SiteConfig;
    use meridian_config::edge::site_value::site_from_json;
    use serde_json::json;

    use super::without_defaults;

    #[test]
    fn a_site_is_shown_as_it_can_be_written() {
        let text = "name = \"shop\"\ndefault = true\norigins = [\"o\"]\npreserve_host = true\n\
                    serve_stale_after = \"2s\"\nupgrade = [\"websocket\"]";
        let site: SiteConfig = toml::from_str(text).unwrap();
        let shown = without_defaults(&site);
        let want = json!({"name": "shop", "default": true, "origins": ["o"],
            "preserve_host": true, "stale_patience": "2s", "upgrade": ["websocket"]});
        assert_eq!(shown, want);
        assert_eq!(site_from_json("shop", &shown).unwrap(), site);
    }

    #[test]
    fn a_site_keeps_its_upgrades_when_it_moves_to_the_control_plane() {
        for more in ["", "upgrade = []"] {
            let text = format!("name = 'shop'\ndefault = true\norigins = ['o']\n{more}");
            let site: SiteConfig = toml::from_str(&text).unwrap();
            assert_eq!(site_from_json("shop", &without_defaults(&site)).unwrap(), site, "{more}");
        }
    }
}
